"""Manual edits of a static pod manifest become a patch for the manifest that kubeadm writes on a new machine."""

from __future__ import annotations

from typing import Any

import pytest
import yaml

from builders.kubeadm_files import static_pod
from etcd_dr.domain.kubeadm.manifest_edits import (
    ManifestEdits,
    api_server_address,
    drop_timeout_edits,
    find_edits,
    with_encryption_config,
)

OLD = "10.0.0.1"
NEW = "10.0.0.7"


def generated(program: str, address: str) -> dict[str, Any]:
    flags = {
        "kube-apiserver": [f"--advertise-address={address}", "--secure-port=6443", "--profiling=true"],
        "etcd": [f"--name=at-{address}", f"--listen-peer-urls=https://{address}:2380", "--snapshot-count=10000"],
    }
    container = {
        "name": program,
        "image": f"{program}:v1",
        "command": [program, *flags[program]],
        "livenessProbe": {"httpGet": {"host": address}},
        "startupProbe": {"httpGet": {"host": address}, "failureThreshold": 24, "periodSeconds": 10},
        "volumeMounts": [{"name": "certs", "mountPath": "/etc/kubernetes/pki"}],
    }
    volumes = [{"name": "certs", "hostPath": {"path": "/etc/kubernetes/pki"}}]
    metadata = {"annotations": {"kubeadm.kubernetes.io/address": f"at-{address[-1]}"}}
    return {"metadata": metadata, "spec": {"containers": [container], "volumes": volumes}}


def container_of(pod: dict[str, Any]) -> dict[str, Any]:
    return pod["spec"]["containers"][0]


def compare(old: dict[str, Any]) -> tuple[ManifestEdits, dict[str, Any]]:
    """Return the edits, and the new machine's manifest after the patch has been applied."""
    pod = generated(container_of(old)["name"], NEW)
    edits = find_edits(yaml.safe_dump(old).encode(), yaml.safe_dump(pod).encode(), old_address=OLD, new_address=NEW)
    for operation in edits.operations:
        *parents, last = operation["path"].strip("/").split("/")
        parent: Any = pod
        for key in parents:
            parent = parent[int(key) if key.isdigit() else key]
        if last == "-":
            parent.append(operation["value"])
        else:
            parent[last] = operation["value"]
    return edits, pod


@pytest.mark.parametrize("program", ["kube-apiserver", "etcd"])
def test_a_manifest_without_edits_needs_no_patch(program: str) -> None:
    assert compare(generated(program, OLD))[0] == ManifestEdits()


@pytest.mark.parametrize(
    ("etcd_probe", "api_server_probe", "reported"),
    [
        ({"failureThreshold": 72}, {"failureThreshold": 72}, [[], []]),
        ({"failureThreshold": 72}, {}, [["startupProbe"], []]),
        ({"failureThreshold": 72, "periodSeconds": 30}, {"failureThreshold": 72}, [["startupProbe"], ["startupProbe"]]),
    ],
)
def test_startup_probes_from_kubeadms_timeout_are_kept_but_not_reported(etcd_probe, api_server_probe, reported) -> None:
    old = [generated("etcd", OLD), generated("kube-apiserver", OLD)]
    container_of(old[0])["startupProbe"] |= etcd_probe
    container_of(old[1])["startupProbe"] |= api_server_probe
    edits, patched = zip(*map(compare, old), strict=True)

    drop_timeout_edits(edits)

    assert [edit.carried for edit in edits] == reported
    assert container_of(patched[0])["startupProbe"]["failureThreshold"] == 72


def test_carries_over_encryption_at_rest() -> None:
    def encrypted(address: str) -> dict[str, Any]:
        manifest = yaml.safe_dump(generated("kube-apiserver", address)).encode()
        return yaml.safe_load(with_encryption_config(manifest, "/etc/kubernetes/enc/enc.yaml"))

    edits, pod = compare(encrypted(OLD))

    assert pod == encrypted(NEW)
    assert edits.carried == ["--encryption-provider-config", "volume /etc/kubernetes/enc"]


def test_encryption_at_rest_mounts_the_sockets_of_kms_plugins() -> None:
    manifest = yaml.safe_dump(generated("kube-apiserver", OLD)).encode()

    edited = with_encryption_config(manifest, "/enc/enc.yaml", kms_sockets=["/run/kms/a", "/run/kms/b", "@abstract"])

    assert compare(yaml.safe_load(edited))[0].carried[1:] == ["volume /enc", "volume /run/kms"]


def test_carries_over_labels_and_annotations_except_those_of_kubeadm() -> None:
    old = generated("etcd", OLD)
    old["metadata"]["labels"] = {"audited": "yes"}
    old["metadata"]["annotations"]["scrape"] = f"{OLD}:2381"

    _, pod = compare(old)

    assert pod["metadata"] == {
        "labels": {"audited": "yes"},
        "annotations": {"kubeadm.kubernetes.io/address": "at-7", "scrape": f"{NEW}:2381"},
    }


def test_carries_over_removed_repeated_and_two_word_flags() -> None:
    old = generated("kube-apiserver", OLD)
    added = ["--tls-sni-cert-key=a", "--tls-sni-cert-key=b", "--v", "4"]
    container_of(old)["command"][-1:] = added

    edits, pod = compare(old)

    assert container_of(pod)["command"] == [
        "kube-apiserver",
        f"--advertise-address={NEW}",
        "--secure-port=6443",
        *added,
    ]
    assert edits.carried == ["no --profiling", "--tls-sni-cert-key", "--v"]


def test_only_appends_to_the_command_of_etcd() -> None:
    old = generated("etcd", OLD)
    container_of(old)["command"][-1:] = ["--quota-backend-bytes=1", "--initial-cluster-state=existing"]

    edits, pod = compare(old)

    assert container_of(pod)["command"] == [*container_of(generated("etcd", NEW))["command"], "--quota-backend-bytes=1"]
    assert edits.dropped == ["the removal of --snapshot-count"]


@pytest.mark.parametrize("flag", ["--force-new-cluster", "--wal-dir=/mnt/wal", "--listen-peer-urls=https://10.9.9.9:1"])
def test_drops_flags_that_describe_the_old_machine(flag: str) -> None:
    old = generated("etcd", OLD)
    container_of(old)["command"].append(flag)

    edits, pod = compare(old)

    assert pod == generated("etcd", NEW)
    assert edits.dropped == [flag.partition("=")[0]]


def test_drops_the_image_and_a_moved_volume() -> None:
    old = generated("etcd", OLD)
    container_of(old)["image"] = "etcd:patched"
    old["spec"]["volumes"][0]["hostPath"]["path"] = "/mnt/pki"

    edits, pod = compare(old)

    assert pod == generated("etcd", NEW)
    assert edits.dropped == ["the path /mnt/pki of volume certs", "image etcd:patched"]


def test_uses_the_new_address_in_probes_and_sidecars() -> None:
    def edited(address: str) -> dict[str, Any]:
        pod = generated("kube-apiserver", address)
        container_of(pod)["livenessProbe"]["timeoutSeconds"] = 60
        pod["spec"]["containers"].append({"name": "proxy", "args": [f"{address}:443", "10.0.0.10:443"]})
        return pod

    assert compare(edited(OLD))[1] == edited(NEW)


def test_reports_names_but_not_values() -> None:
    old = generated("kube-apiserver", OLD)
    container_of(old)["command"].append(f"--webhook=https://user:secret@{OLD}")
    container_of(old)["env"] = [{"name": "TOKEN", "value": "secret"}]

    assert compare(old)[0].carried == ["--webhook (it contains the old address)", "env"]


def test_ignores_the_certificate_directories_of_the_old_operating_system() -> None:
    old = generated("kube-apiserver", OLD)
    old["spec"]["volumes"].append({"name": "etc-pki-ca-trust", "hostPath": {"path": "/etc/pki/ca-trust"}})

    assert compare(old)[0] == ManifestEdits()


@pytest.mark.parametrize("manifest", [b"", b"{", b"spec: 3", b"spec: {containers: []}", b"spec: {containers: [1]}"])
def test_reports_a_manifest_that_cannot_be_parsed(manifest: bytes) -> None:
    edits = find_edits(manifest, yaml.safe_dump(generated("etcd", NEW)).encode(), old_address=OLD, new_address=NEW)

    assert edits == ManifestEdits(dropped=["the entire manifest, which cannot be parsed"])
    assert api_server_address(manifest) == ("", 6443)


ETCD_3_5 = ["--experimental-initial-corrupt-check=true", "--experimental-watch-progress-notify-interval=5s"]
ETCD_3_6 = ["--feature-gates=InitialCorruptCheck=true", "--watch-progress-notify-interval=5s"]


@pytest.mark.parametrize(
    ("old", "new", "appended"),
    [
        (ETCD_3_5, ETCD_3_6, []),
        (ETCD_3_6, ETCD_3_5, []),
        (ETCD_3_6, ETCD_3_6, []),
        (
            ["--experimental-initial-corrupt-check=false", "--experimental-watch-progress-notify-interval", "1s"],
            ETCD_3_6,
            ["--feature-gates=InitialCorruptCheck=false", "--watch-progress-notify-interval=1s"],
        ),
    ],
)
def test_etcd_never_gets_both_names_of_a_setting(old: list[str], new: list[str], appended: list[str]) -> None:
    edits = find_edits(static_pod("etcd", old), static_pod("etcd", new), old_address=OLD, new_address=NEW)

    assert [operation["value"] for operation in edits.operations] == appended
    assert edits.dropped == []
