"""Selection of the control-plane files needed to reprovision a kubeadm control plane."""

from __future__ import annotations

import pytest

from builders.kubeadm_files import (
    API_SERVER,
    MANIFESTS,
    PKI,
    api_server,
    as_control_plane_files,
    kubeadm_node,
    static_pod,
)
from etcd_dr.domain.kubeadm.reprovision_files import KUBEADM_MANIFESTS, select_reprovision_files
from etcd_dr.domain.snapshots.file_coverage import IDENTITY_FILES

ENCRYPTION = "/etc/kubernetes/enc/enc.yaml"
EXTRA = {"/etc/kubernetes/enc": "DirectoryOrCreate"}


@pytest.mark.parametrize("pki", [PKI, "/srv/certs"])
def test_a_default_node_needs_only_the_identity_in_the_directory_that_the_manifests_name(pki: str) -> None:
    selection = select_reprovision_files(as_control_plane_files(kubeadm_node(pki=pki)))

    assert list(selection.identity) == [f"{pki}/{name}" for name in IDENTITY_FILES]
    assert tuple(selection.kubeadm_manifests) == KUBEADM_MANIFESTS
    assert not selection.referenced
    assert not selection.other_manifests
    assert selection.missing_identity == selection.missing_referenced == ()


def test_without_control_plane_files_the_whole_identity_is_missing() -> None:
    assert select_reprovision_files([]).missing_identity == tuple(f"{PKI}/{name}" for name in IDENTITY_FILES)


@pytest.mark.parametrize(
    ("flags", "mounts", "needed"),
    [
        ([f"--encryption-provider-config={ENCRYPTION}"], EXTRA, [ENCRYPTION]),
        (["--encryption-provider-config", ENCRYPTION], EXTRA, [ENCRYPTION]),
        (["--audit-policy-file=/policy.yaml"], {"/srv/audit.yaml:/policy.yaml": "File"}, ["/srv/audit.yaml"]),
        (["--authentication-config=/auth/a.yaml"], {"/srv/auth/:/auth/": "Directory"}, ["/srv/auth/a.yaml"]),
        ([f"--tls-sni-cert-key={PKI}/a.crt,{PKI}/a.key:api.example.com"], {}, [f"{PKI}/a.crt", f"{PKI}/a.key"]),
        (["--oidc-ca-file=/etc/ssl/certs/company.pem"], {}, ["/etc/ssl/certs/company.pem"]),
        (["--oidc-ca-file=/etc/ssl/certs/ca-certificates.crt"], {}, []),
        (["--audit-log-path=/srv/audit/events"], {"/srv/audit": "DirectoryOrCreate"}, []),
        (["--etcd-prefix=/registry", "--token-auth-file=/in/the/image.csv"], {}, []),
    ],
)
def test_the_files_that_the_api_server_needs(flags: list[str], mounts: dict[str, str], needed: list[str]) -> None:
    node = kubeadm_node() | {API_SERVER: api_server(*flags, mounts=mounts)}

    without_files = select_reprovision_files(as_control_plane_files(node))
    with_files = select_reprovision_files(as_control_plane_files(node | dict.fromkeys(needed, b"content")))

    assert list(without_files.missing_referenced) == list(with_files.referenced) == needed
    assert with_files.missing_referenced == ()


def test_follows_references_from_one_configuration_file_to_the_next() -> None:
    node = kubeadm_node() | {
        API_SERVER: api_server("--admission-control-config-file=/in/all.yaml", mounts={"/srv/adm:/in": "Directory"}),
        "/srv/adm/all.yaml": b"{kind: AdmissionConfiguration, plugins: [{name: ImagePolicyWebhook, path: image.yaml}]}",
        "/srv/adm/image.yaml": b"imagePolicy: {kubeConfigFile: /in/webhook.conf}",
        "/srv/adm/webhook.conf": b"users: [{user: {client-key: tls/client.key, tokenFile: webhook.conf}}]",
        "/srv/adm/notes.txt": b"nothing refers to this file",
    }

    selection = select_reprovision_files(as_control_plane_files(node))

    assert list(selection.referenced) == ["/srv/adm/all.yaml", "/srv/adm/image.yaml", "/srv/adm/webhook.conf"]
    assert selection.missing_referenced == ("/srv/adm/tls/client.key",)


def test_other_static_pods_need_the_configuration_that_they_mount() -> None:
    mounts = {
        "/etc/kubernetes/admin.conf": "",
        "/etc/haproxy": "Directory",
        "/etc/keepalived/keepalived.conf": "",
        "/etc/localtime": "File",
        "/etc/ssl/certs": "Directory",
        "/lib/modules": "",
        "/run/containerd/containerd.sock": "Socket",
        "/var/lib/balancer": "DirectoryOrCreate",
        PKI: "Directory",
    }
    node = kubeadm_node() | {
        f"{MANIFESTS}/balancer.yaml": static_pod("balancer", ["--state", "/var/lib/balancer/state"], mounts),
        "/etc/haproxy/haproxy.cfg": b"global",
    }

    selection = select_reprovision_files(as_control_plane_files(node))

    assert list(selection.other_manifests) == [f"{MANIFESTS}/balancer.yaml"]
    assert list(selection.referenced) == ["/etc/haproxy/haproxy.cfg"]
    assert selection.missing_referenced == ("/etc/keepalived/keepalived.conf",)


@pytest.mark.parametrize(
    ("name", "body"),
    [
        ("kube-apiserver.yaml.bak", api_server()),
        (".kube-vip.yaml", static_pod("kube-vip")),
        ("README", b"not a pod"),
        ("broken.yaml", b"kind: [Pod"),
        ("binary.yaml", b"\xff\x00"),
    ],
    ids=["copy", "hidden", "text", "invalid", "binary"],
)
def test_other_files_in_the_manifests_directory_are_not_static_pods(name: str, body: bytes) -> None:
    assert not select_reprovision_files(
        as_control_plane_files(kubeadm_node() | {f"{MANIFESTS}/{name}": body})
    ).other_manifests


def test_with_external_etcd_the_client_certificate_is_needed_and_the_etcd_ca_key_is_not() -> None:
    node = kubeadm_node() | {API_SERVER: api_server("--etcd-servers=https://10.0.1.1:2379")}
    del node[f"{MANIFESTS}/etcd.yaml"], node[f"{PKI}/etcd/ca.key"]

    selection = select_reprovision_files(as_control_plane_files(node))

    assert selection.missing_identity == ()
    assert list(selection.referenced) == [
        f"{PKI}/apiserver-etcd-client.crt",
        f"{PKI}/apiserver-etcd-client.key",
        f"{PKI}/etcd/ca.crt",
    ]


def test_a_reinstalled_node_is_outvoted_and_supplies_no_missing_file() -> None:
    incomplete = kubeadm_node()
    del incomplete[f"{PKI}/sa.key"]
    files = [
        *as_control_plane_files(kubeadm_node(cluster="reinstalled"), "cp1"),
        *as_control_plane_files(incomplete, "cp2"),
        *as_control_plane_files(incomplete, "cp3"),
    ]

    selection = select_reprovision_files(files)

    assert {file.name.partition("/")[0] for file in selection.identity.values()} == {"cp2"}
    assert selection.missing_identity == (f"{PKI}/sa.key",)


def test_a_local_file_completes_the_files_of_a_node() -> None:
    node = kubeadm_node() | {API_SERVER: api_server(f"--encryption-provider-config={ENCRYPTION}", mounts=EXTRA)}

    selection = select_reprovision_files(
        [*as_control_plane_files(node, "cp1"), *as_control_plane_files({ENCRYPTION: b"keys"})]
    )

    assert selection.encryption_config == ENCRYPTION
    assert selection.referenced[ENCRYPTION].name == f"local{ENCRYPTION}"


def test_without_manifests_the_encryption_configuration_is_recognized_by_its_content() -> None:
    node = {path: body for path, body in kubeadm_node().items() if not path.startswith(MANIFESTS)}

    selection = select_reprovision_files(as_control_plane_files(node | {"/srv/keys": b"kind: EncryptionConfiguration"}))

    assert selection.missing_identity == ()
    assert list(selection.referenced) == [selection.encryption_config] == ["/srv/keys"]
