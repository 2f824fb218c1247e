"""Which nodes a recovery finds, and which addresses must be confirmed before it connects to them."""

from dataclasses import dataclass, field, replace

import pytest

from etcd_dr.domain.cluster import Member
from etcd_dr.domain.nodes.discovery import DiscoveredNode, NodeSetup
from etcd_dr.domain.nodes.etcd import LaunchConfig
from etcd_dr.errors import Cancelled, ConfigError, NodeUnreachable
from etcd_dr.workflows.nodes.discover import discover_for_recovery, discover_from_this_host, inspect_specified_nodes


def member(number):
    return Member(number, f"cp{number}", (f"https://192.0.2.{number}:2380",), (f"https://192.0.2.{number}:2379",))


def members(numbers):
    return [member(int(number)) for number in numbers]


def setup_of(number):
    own = member(number)
    return NodeSetup("systemd", "etcd.service", LaunchConfig(own.name, "/var/lib/etcd", own.peer_urls, own.client_urls))


def number_of(node):
    return int(node.address.rpartition(".")[2])


@dataclass
class Network:
    """A NodeInspector for the nodes 192.0.2.N. `lists` has the member list of each member that responds."""

    this_host: int | None = None
    lists: dict[int, str] = field(default_factory=dict)
    on_disk: str = ""
    down: str = ""
    logins: list[str] = field(default_factory=list)
    confirmed: list[str] = field(default_factory=list)

    def inspect_this_host(self):
        if self.this_host is None:
            return None
        node = DiscoveredNode(f"cp{self.this_host}", f"192.0.2.{self.this_host}", is_local=True)
        return node.with_setup(setup_of(self.this_host))

    def inspect(self, node):
        self.logins.append(node.address)
        if str(number_of(node)) in self.down:
            return replace(node, error=NodeUnreachable("no connection"))
        return node.with_setup(setup_of(number_of(node)))

    def members_on_disk(self, node):
        return members(self.on_disk)

    def member_lists(self, nodes):
        has_certificate = any(node.setup is not None for node in nodes)
        return [members(self.lists[number_of(n)]) for n in nodes if has_certificate and number_of(n) in self.lists]

    def confirm(self, nodes, from_store):
        assert self.logins == []
        self.confirmed += [node.name for node in from_store]


HEALTHY = dict.fromkeys((1, 2, 3), "123")
# Columns: the network, the snapshot's members, the nodes that are found, and the nodes that had to be confirmed.
RECOVERIES = [
    pytest.param(Network(1, HEALTHY), "123", "123", "", id="a live member list needs no confirmation"),
    pytest.param(Network(1), "1", "1", "", id="a single node needs no confirmation"),
    pytest.param(Network(1), "123", "123", "23", id="on a node, only the other addresses are confirmed"),
    pytest.param(Network(), "123", "123", "123", id="on another machine, every address is confirmed"),
    pytest.param(
        Network(1, {2: "123"}, on_disk="123"),
        "123",
        "123",
        "",
        id="peers in this host's database provide the live list",
    ),
    pytest.param(
        Network(1, {1: "1"}),
        "123",
        "123",
        "23",
        id="a node that bootstrapped an empty cluster does not hide the others",
    ),
    pytest.param(Network(1, HEALTHY), "1239", "123", "", id="a stored address that is not a live member is ignored"),
    pytest.param(
        Network(lists=dict.fromkeys((1, 2, 4), "124"), down="3"),
        "123",
        "124",
        "123",
        id="a member that replaced another since the snapshot is found",
    ),
    pytest.param(Network(down="2"), "123", "123", "123", id="an unreachable node stays in the list"),
    pytest.param(
        Network(1, on_disk="123"), "", "123", "", id="without a snapshot, this host's database lists the nodes"
    ),
    pytest.param(Network(), "", "", "", id="nothing is found without a node or a snapshot"),
]


@pytest.mark.parametrize(("network", "stored", "found", "confirmed"), RECOVERIES)
def test_nodes_of_a_recovery(network, stored, found, confirmed):
    discovery = discover_for_recovery(network, endpoints=(), stored=members(stored), confirm=network.confirm)

    assert [node.name for node in discovery.nodes] == [f"cp{number}" for number in found]
    assert network.confirmed == [f"cp{number}" for number in confirmed]
    assert f"192.0.2.{network.this_host}" not in network.logins


def test_no_login_is_attempted_if_the_addresses_are_rejected():
    network = Network()

    def reject(nodes, from_store):
        raise Cancelled("not confirmed")

    with pytest.raises(Cancelled):
        discover_for_recovery(network, endpoints=(), stored=members("123"), confirm=reject)
    assert network.logins == []


@pytest.mark.parametrize(
    "url",
    [
        "https://-oProxyCommand=id:2379",
        "https://$(id):2379",
        "https://a b:2379",
        "https://127.0.0.1:2379",
        "https://0.0.0.0:2379",
        "https://[",
        "",
    ],
)
def test_stored_url_without_a_usable_host_is_never_contacted(url):
    network = Network()

    discovery = discover_for_recovery(
        network, endpoints=(), stored=[Member(1, "cp1", (url,), (url,))], confirm=network.confirm
    )

    assert (discovery.nodes, network.logins) == ((), [])


def test_only_the_host_is_taken_from_a_stored_member():
    network, url = Network(), "https://mallory@192.0.2.1:2222"

    discovery = discover_for_recovery(
        network, endpoints=(), stored=[Member(1, "-x; id", (url,), ())], confirm=network.confirm
    )

    assert [node.flag_value for node in discovery.nodes] == ["x--id=192.0.2.1"]


def test_snapshot_of_other_nodes_is_not_restored_onto_this_cluster():
    network = Network(1, HEALTHY)

    with pytest.raises(
        ConfigError, match=r"taken on 192\.0\.2\.7, 192\.0\.2\.8, but the detected etcd cluster runs on"
    ):
        discover_for_recovery(network, endpoints=(), stored=members("78"), confirm=network.confirm)
    assert network.logins == []


@pytest.mark.parametrize(
    ("endpoint", "count"),
    [("https://127.0.0.1:2379", 3), ("https://192.0.2.2:2379", 3), ("https://127.0.0.1:4379", 0), ("https://other", 0)],
)
def test_this_host_is_used_only_if_the_configured_endpoint_is_its_cluster(endpoint, count):
    network = Network(1, HEALTHY, on_disk="123")

    assert len(discover_from_this_host(network, endpoints=[endpoint]).nodes) == count
    assert network.logins == []


def test_specified_nodes_replace_the_member_list():
    network = Network(1, HEALTHY)

    discovery = inspect_specified_nodes(network, [DiscoveredNode("", "192.0.2.1"), DiscoveredNode("b", "192.0.2.2")])

    assert [(node.name, node.is_local) for node in discovery.nodes] == [("b", False), ("cp1", True)]
    assert network.logins == ["192.0.2.2"]
