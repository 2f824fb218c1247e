"""Readiness and the restore accept an external etcd only if its service can be set up on a blank machine."""

from __future__ import annotations

import pytest

from builders.kubeadm_files import API_SERVER, MANIFESTS, PKI, api_server, as_control_plane_files, kubeadm_node
from etcd_dr.domain.kubeadm.etcd_service import UNIT_FILE, SystemdEtcd
from etcd_dr.domain.kubeadm.machine_requirements import check_key_type
from etcd_dr.domain.kubeadm.reprovision_check import check_settings
from etcd_dr.domain.kubeadm.reprovision_files import select_reprovision_files
from etcd_dr.domain.kubeadm.settings import KubeadmSettings
from etcd_dr.errors import RecoveryError
from fakes.ml_dsa import NEW_OPENSSL, OLD_OPENSSL, create_ml_dsa_authority

SSL = "/etc/ssl/etcd/ssl"
ENV_FILE = "/etc/etcd.env"
UNIT = b"[Service]\nEnvironmentFile=/etc/etcd.env\nExecStart=/usr/local/bin/etcd\n"
ENVIRONMENT = f"""\
# Written by an installer
ETCD_NAME=etcd1
ETCD_DATA_DIR="/var/lib/etcd"
ETCD_ADVERTISE_CLIENT_URLS=https://10.0.0.1:2379
ETCD_INITIAL_ADVERTISE_PEER_URLS=https://10.0.0.1:2380
ETCD_LISTEN_CLIENT_URLS=https://10.0.0.1:2379,https://127.0.0.1:2379
ETCD_INITIAL_CLUSTER=etcd1=https://10.0.0.1:2380
ETCD_FORCE_NEW_CLUSTER=true
ETCD_TRUSTED_CA_FILE={SSL}/ca.pem
ETCD_CERT_FILE={SSL}/member-cp1.pem
ETCD_KEY_FILE={SSL}/member-cp1-key.pem
ETCD_PEER_TRUSTED_CA_FILE={SSL}/ca.pem
ETCD_PEER_CERT_FILE={SSL}/member-cp1.pem
ETCD_PEER_KEY_FILE={SSL}/member-cp1-key.pem
""".encode()
SERVERS = "--etcd-servers=https://10.0.0.1:2379,https://10.0.0.2:2379"
SETTINGS = KubeadmSettings({"etcd": {"external": {"endpoints": SERVERS.partition("=")[2].split(",")}}}, {}, "")


def node_files() -> dict[str, bytes]:
    files = kubeadm_node()
    del files[f"{MANIFESTS}/etcd.yaml"]
    authority = {f"{SSL}/ca.pem": files[f"{PKI}/etcd/ca.crt"], f"{SSL}/ca-key.pem": files[f"{PKI}/etcd/ca.key"]}
    return files | authority | {API_SERVER: api_server(SERVERS), UNIT_FILE: UNIT, ENV_FILE: ENVIRONMENT}


def problems(files: dict[str, bytes]) -> str:
    selection = select_reprovision_files(as_control_plane_files({path: body for path, body in files.items() if body}))
    return " ".join(problem.summary for problem in check_settings(SETTINGS, selection, etcd_version="3.5.30"))


def test_accepts_kubesprays_layout() -> None:
    assert problems(node_files()) == ""


@pytest.mark.parametrize(
    ("changes", "reason"),
    [
        ({UNIT_FILE: b""}, "separate machines"),
        ({ENV_FILE: b""}, ENV_FILE),
        ({f"{SSL}/ca-key.pem": b""}, "do not include"),
        ({f"{SSL}/ca-key.pem": b"another key"}, "is not the private key"),
        ({UNIT_FILE: UNIT + b"User=etcd"}, "as root"),
        ({f"{UNIT_FILE}.d/flags.conf": b"ExecStart=/usr/local/bin/etcd --name=a"}, "single environment file"),
        ({ENV_FILE: ENVIRONMENT.replace(b":2380", b":2390")}, "port 2380"),
        ({ENV_FILE: ENVIRONMENT + b"ETCD_PEER_CERT_ALLOWED_CN=a"}, "ALLOWED_CN"),
        ({API_SERVER: api_server("--etcd-servers=https://10.0.0.9:2379")}, "does not use"),
        ({API_SERVER: api_server(SERVERS, "--etcd-servers-overrides=/events#https://a")}, "second etcd"),
    ],
)
def test_names_what_prevents_reprovisioning(changes: dict[str, bytes], reason: str) -> None:
    assert reason in problems(node_files() | changes)


def test_a_new_member_has_nothing_of_the_old_machine() -> None:
    members = {"etcd2": ["https://10.0.0.2:2380"], "new": ["https://10.0.0.7:2380"]}

    new = SystemdEtcd.parse(node_files()).for_machine(member="new", host_name="n", address="10.0.0.7", members=members)

    assert [word for word in ("10.0.0.1", "cp1", "etcd1", "FORCE") if word in new.environment_text] == []
    assert new.environment["ETCD_LISTEN_CLIENT_URLS"] == "https://10.0.0.7:2379,https://127.0.0.1:2379"
    assert [pair.key for pair in new.key_pairs] == [f"{SSL}/member-n-key.pem"]


def test_kubeadms_settings_list_the_surviving_and_the_new_members() -> None:
    settings = SETTINGS.with_external_members(["10.0.0.7"], lost_hosts={"10.0.0.1"})

    assert settings.external_etcd["endpoints"] == ["https://10.0.0.2:2379", "https://10.0.0.7:2379"]


def test_an_ml_dsa_ca_requires_a_new_openssl() -> None:
    certificate, key = create_ml_dsa_authority()
    files = node_files() | {f"{SSL}/ca.pem": certificate, f"{SSL}/ca-key.pem": key}
    selection = select_reprovision_files(as_control_plane_files(files))

    assert problems(files) == ""
    check_key_type(SETTINGS, selection, openssl_version=NEW_OPENSSL)
    with pytest.raises(RecoveryError, match="ML-DSA"):
        check_key_type(SETTINGS, selection, openssl_version=OLD_OPENSSL)
