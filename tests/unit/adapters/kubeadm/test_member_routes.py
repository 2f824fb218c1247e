"""Finding the members of a kubeadm cluster from a node's manifests and etcd's member list."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

import pytest

from builders.kubeadm_files import api_server, static_pod
from etcd_dr.adapters.kubeadm.member_routes import KubeadmMembers
from etcd_dr.config.connections import EtcdSection
from etcd_dr.domain.cluster import Member
from etcd_dr.errors import ConfigError

CP1, CP2, CP3 = (f"https://10.0.0.{number}:2379" for number in (1, 2, 3))


class Node:
    """The node cp1. `lists` holds the member list of each endpoint that responds."""

    def __init__(self, directory: Path) -> None:
        self.manifests = directory / "manifests"
        self.manifests.mkdir()
        self.address_file = directory / "addresses"
        self.lists = dict.fromkeys((CP1, CP2, CP3), (CP1, CP2, CP3))
        self.seconds = 0.0
        self.write_etcd_manifest()

    def write_etcd_manifest(self, initial_cluster: str = "cp1=https://10.0.0.1:2380") -> None:
        flags = (
            f"--advertise-client-urls={CP1}",
            f"--initial-cluster={initial_cluster}",
            "--cert-file=/certs/server.crt",
            "--trusted-ca-file=/certs/ca.crt",
        )
        (self.manifests / "etcd.yaml").write_bytes(static_pod("etcd", flags, {"/srv/pki/etcd:/certs": "Directory"}))

    def start(self, **settings: object) -> KubeadmMembers:
        section = EtcdSection(kubeadm=True, **settings)
        return KubeadmMembers(
            section, manifests=self.manifests, address_file=self.address_file, monotonic=lambda: self.seconds
        )

    def list_members(self, endpoint: str) -> Sequence[Member]:
        return [Member(number, f"m{number}", (), (url,)) for number, url in enumerate(self.lists.get(endpoint, ()))]

    def endpoints_later(self, members: KubeadmMembers) -> tuple[str, ...]:
        self.seconds += 60
        members.refresh(self.list_members)
        return members.endpoints(self.list_members)


@pytest.fixture
def node(tmp_path: Path) -> Node:
    return Node(tmp_path)


def test_the_local_member_leads_to_the_others_and_to_the_client_certificate(node: Node) -> None:
    members = node.start()

    assert members.endpoints(node.list_members) == (CP1, CP2, CP3)
    assert members.section().cacert == Path("/srv/pki/etcd/ca.crt")
    assert members.section().key == Path("/srv/pki/etcd/healthcheck-client.key")


def test_configured_settings_take_precedence(node: Node) -> None:
    members = node.start(endpoints=(CP3,), cacert=Path("/my/ca.crt"))

    assert members.endpoints(node.list_members) == (CP3,)
    assert members.section().cacert == Path("/my/ca.crt")


def test_follows_a_replaced_member_while_the_local_member_is_down(node: Node) -> None:
    members = node.start()
    members.endpoints(node.list_members)
    replacement = "https://10.1.0.3:2379"

    node.lists = {CP2: (CP1, CP2, replacement)}

    assert node.endpoints_later(members) == (CP1, CP2, replacement)


def test_keeps_the_endpoints_during_an_outage_even_after_a_restart(node: Node) -> None:
    members = node.start()
    members.endpoints(node.list_members)

    node.lists = {}
    (node.manifests / "etcd.yaml").unlink()

    assert node.endpoints_later(members) == (CP1, CP2, CP3)
    assert node.start().endpoints(node.list_members) == (CP1, CP2, CP3)


def test_a_local_member_that_started_a_new_cluster_does_not_hide_the_real_members(node: Node) -> None:
    members = node.start()
    members.endpoints(node.list_members)
    node.lists = {CP1: (CP1,)}
    node.endpoints_later(members)

    node.lists[CP2] = (CP1, CP2, CP3)

    assert node.endpoints_later(members) == (CP1, CP2, CP3)


def test_a_new_pod_next_to_a_stopped_member_tries_the_peers_in_the_manifest(node: Node) -> None:
    node.write_etcd_manifest("cp2=https://10.0.0.2:2380,cp1=https://10.0.0.1:2380")
    del node.lists[CP1]

    assert node.start().endpoints(node.list_members) == (CP1, CP2, CP3)


def test_ignores_addresses_without_tls(node: Node) -> None:
    node.lists = {CP1: (CP1, "http://10.0.0.2:2379", "https://[broken")}

    assert node.start().endpoints(node.list_members) == (CP1,)


def test_external_etcd_is_reached_like_the_api_server_reaches_it(node: Node) -> None:
    (node.manifests / "etcd.yaml").unlink()
    (node.manifests / "kube-apiserver.yaml").write_bytes(api_server(f"--etcd-servers={CP2},{CP3}"))

    members = node.start()

    assert members.endpoints(node.list_members) == (CP1, CP2, CP3)
    assert members.section().cert == Path("/etc/kubernetes/pki/apiserver-etcd-client.crt")


def test_a_machine_without_manifests_is_a_configuration_error(node: Node) -> None:
    (node.manifests / "etcd.yaml").unlink()

    with pytest.raises(ConfigError, match="cannot find etcd"):
        node.start().section()


def test_a_pod_reads_the_certificates_from_its_mount_or_names_the_value_that_adds_it(
    node: Node, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("NODE_FILES_ROOT", str(tmp_path))
    with pytest.raises(ConfigError) as raised:
        node.start().section()
    assert "kubeadmHostPaths: [/srv/pki/etcd]" in raised.value.next_step

    mount = tmp_path / "srv/pki/etcd"
    mount.mkdir(parents=True)
    for name in ("ca.crt", "healthcheck-client.crt", "healthcheck-client.key"):
        (mount / name).touch()

    assert node.start().section().key == mount / "healthcheck-client.key"
