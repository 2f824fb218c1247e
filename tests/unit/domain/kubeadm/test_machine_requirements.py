"""The checks that decide whether kubeadm can set up a blank machine."""

from __future__ import annotations

from contextlib import nullcontext
from typing import Any

import pytest
import yaml

from builders.kubeadm_files import as_control_plane_files, kubeadm_node
from etcd_dr.domain.kubeadm import machine_requirements
from etcd_dr.domain.kubeadm.reprovision_files import select_reprovision_files
from etcd_dr.domain.kubeadm.settings import KubeadmSettings, replace_server
from etcd_dr.domain.kubeadm.steps import CheckMachines, KubeadmMachine
from etcd_dr.domain.nodes.api_endpoint import parse_api_endpoint
from etcd_dr.domain.nodes.node_objects import MachineName, NodeObject
from etcd_dr.errors import NodeFault, RecoveryError, UsageError
from fakes.ml_dsa import NEW_OPENSSL, OLD_OPENSSL

FIRST = KubeadmMachine(node="cp1", name="cp1", address="10.0.0.7")
SECOND = KubeadmMachine(node="cp2", name="cp2", address="10.0.0.8")


def step(**changes: Any) -> CheckMachines:
    fields = {"machines": (FIRST, SECOND), "lost": (MachineName(name="cp1", addresses=("10.0.0.1",)),), "kept": ()}
    texts = {"donor": "", "files_snapshot_id": "", "endpoint": "", "etcd_version": "3.5.30"}
    return CheckMachines(id="03-check-machines", phase=0, **fields | texts | changes)


def settings(**cluster: Any) -> KubeadmSettings:
    return KubeadmSettings({"apiVersion": "kubeadm.k8s.io/v1beta4", "kubernetesVersion": "v1.34.3", **cluster}, {}, "")


def failure(message: str):
    return pytest.raises(NodeFault, match=message) if message else nullcontext()


@pytest.mark.parametrize(
    ("addresses", "is_refused", "message"),
    [
        (["10.0.0.100"], False, ""),
        (["10.0.0.7"], False, ""),
        (["10.0.0.1", "10.0.0.7"], False, ""),
        (None, False, ""),
        (["127.0.0.1"], True, ""),
        ([], False, "does not resolve"),
        (["10.0.0.1"], False, "no API server will be running"),
        (["10.0.0.8"], False, "no API server will be running"),
        (["10.0.0.100"], True, "does not accept connections"),
    ],
)
@pytest.mark.parametrize("machine", [FIRST, SECOND], ids=["init", "join"])
def test_endpoint_must_lead_to_an_api_server(
    machine: KubeadmMachine, addresses: list[str] | None, is_refused: bool, message: str
) -> None:
    with failure(message):
        machine_requirements.check_endpoint(step(), machine, "api:6443", addresses=addresses, is_refused=is_refused)


def test_chooses_the_flag_then_the_setting_then_the_only_machine() -> None:
    configured = settings(controlPlaneEndpoint="api")

    assert machine_requirements.choose_endpoint(step(endpoint="new:443"), configured, port=6443) == "new:443"
    assert machine_requirements.choose_endpoint(step(), configured, port=6443) == "api:6443"
    assert machine_requirements.choose_endpoint(step(machines=(FIRST,)), settings(), port=8443) == "10.0.0.7:8443"


@pytest.mark.parametrize(("donor", "endpoint"), [("", "10.0.0.7:6443"), ("cp3", "10.0.0.1:6443")])
def test_an_endpoint_at_a_lost_address_moves_only_if_no_node_has_survived(donor: str, endpoint: str) -> None:
    configured = settings(controlPlaneEndpoint="10.0.0.1")

    assert machine_requirements.choose_endpoint(step(donor=donor), configured, port=6443) == endpoint


@pytest.mark.parametrize(("version", "message"), [("3.5.9", ""), ("", "is not installed"), ("3.4.13", "cannot use")])
def test_an_etcd_service_needs_a_binary_that_can_open_the_data(version: str, message: str) -> None:
    with failure(message):
        machine_requirements.check_etcd_program(step(), FIRST, "/usr/local/bin/etcd", version)


def test_a_second_machine_requires_a_control_plane_endpoint() -> None:
    with pytest.raises(RecoveryError, match="no controlPlaneEndpoint"):
        machine_requirements.choose_endpoint(step(), settings(), port=6443)


@pytest.mark.parametrize(("version", "message"), [("v1.34.0\n", ""), ("v1.35.0", "kubeadm v1.35.0"), ("", "kubeadm")])
def test_kubeadm_must_have_the_minor_version_of_the_cluster(version: str, message: str) -> None:
    with failure(message):
        machine_requirements.check_kubeadm_version(FIRST, version, settings())


@pytest.mark.parametrize(("tag", "message"), [("3.5.9-0", ""), ("3.6.5-0", ""), ("3.4.13-0", "3.4"), ("v3.7.0", "3.7")])
def test_etcd_must_be_able_to_open_the_data(tag: str, message: str) -> None:
    with failure(message):
        machine_requirements.check_etcd_version(step(), FIRST, f"    image: mirror:5000/etcd:{tag}\n".encode())


def test_rejects_the_name_of_a_worker() -> None:
    with pytest.raises(RecoveryError, match="already named cp2"):
        machine_requirements.check_names(step(), [NodeObject("cp1"), NodeObject("cp2")])


@pytest.mark.parametrize(
    ("arguments", "kept"),
    [
        ({"bind-address": "10.0.0.1", "v": "2"}, {"v": "2"}),
        ({"bind-address": "10.0.0.10"}, {"bind-address": "10.0.0.10"}),
        ([{"name": "advertise-address", "value": "10.0.0.1"}], []),
    ],
)
def test_removes_arguments_that_name_a_lost_machine(arguments: object, kept: object) -> None:
    cleaned = settings(apiServer={"extraArgs": arguments}).without_addresses({"10.0.0.1"})

    assert yaml.safe_load(cleaned.cluster_yaml)["apiServer"] == {"extraArgs": kept}


@pytest.mark.parametrize("body", ["", "{", "- a", "kind: ClusterConfiguration"])
def test_names_the_config_map_that_cannot_be_read(body: str) -> None:
    with pytest.raises(RecoveryError, match="no valid ClusterConfiguration"):
        KubeadmSettings.parse({"kube-system/kubeadm-config": {"ClusterConfiguration": body}})


@pytest.mark.parametrize(
    ("text", "endpoint"),
    [("API.example", "api.example:6443"), (" https://api:443/ ", "api:443"), ("[fd00::1]", "[fd00::1]:6443")],
)
def test_parses_an_endpoint(text: str, endpoint: str) -> None:
    assert parse_api_endpoint(text) == endpoint


@pytest.mark.parametrize("text", ["", "api:0", "api:65536", "fd00::1", "api/path", "a b", "api|x", "$(id)"])
def test_rejects_an_invalid_endpoint(text: str) -> None:
    with pytest.raises(UsageError, match="invalid control-plane endpoint"):
        parse_api_endpoint(text)


def test_changes_only_the_old_endpoint_in_a_kubeconfig() -> None:
    kubeconfig = "    server: https://old:6443\n    server: https://10.0.0.2:6443\n"

    assert replace_server(kubeconfig, "old:6443", "new:443") == kubeconfig.replace("old:6443", "new:443")


@pytest.mark.parametrize(
    ("algorithm", "openssl_version", "is_rejected"),
    [("RSA-2048", OLD_OPENSSL, False), ("ML-DSA-65", NEW_OPENSSL, False), ("ML-DSA-65", OLD_OPENSSL, True)],
)
def test_rejects_a_key_type_that_openssl_cannot_use(
    algorithm: str, openssl_version: tuple[int, ...], is_rejected: bool
) -> None:
    files = select_reprovision_files(as_control_plane_files(kubeadm_node()))
    cluster = settings(encryptionAlgorithm=algorithm)

    with pytest.raises(RecoveryError, match="ML-DSA") if is_rejected else nullcontext():
        machine_requirements.check_key_type(cluster, files, openssl_version=openssl_version)
