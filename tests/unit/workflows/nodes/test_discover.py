"""Which nodes a recovery finds, and which addresses must be confirmed before it connects to them."""

from dataclasses import dataclass, field, replace

import pytest

from etcd_dr.domain.cluster import Member
from etcd_dr.domain.nodes.discovery import DiscoveredNode, NodeSetup
from etcd_dr.domain.nodes.etcd import LaunchConfig
from etcd_dr.domain.systemd.node_setup import UnitSetup
from etcd_dr.errors import Cancelled, ConfigError, NodeUnreachable
from etcd_dr.workflows.nodes.discover import discover_for_recovery, discover_from_this_host, inspect_specified_nodes


def member(number: int) -> Member:
    return Member(number, f"cp{number}", (f"https://192.0.2.{number}:2380",), (f"https://192.0.2.{number}:2379",))


def members(numbers: list[int]) -> list[Member]:
    return [member(number) for number in numbers]


def setup_of(number: int) -> NodeSetup:
    etcd = member(number)
    return UnitSetup("etcd.service", LaunchConfig(etcd.name, "/var/lib/etcd", etcd.peer_urls, etcd.client_urls))


def number_of(node: DiscoveredNode) -> int:
    return int(node.address.rpartition(".")[2])


@dataclass
class Network:
    """A NodeInspector in which node N is cpN at 192.0.2.N. `lists` has the member list of each member that responds."""

    this_host: int | None = None
    lists: dict[int, list[int]] = field(default_factory=dict)
    on_disk: list[int] = field(default_factory=list)
    down: list[int] = field(default_factory=list)
    logins: list[str] = field(default_factory=list)
    confirmed: list[str] = field(default_factory=list)

    def inspect_this_host(self):
        if self.this_host is None:
            return None
        node = DiscoveredNode(f"cp{self.this_host}", f"192.0.2.{self.this_host}", is_local=True)
        return node.with_setup(setup_of(self.this_host))

    def inspect(self, node):
        self.logins.append(node.address)
        if number_of(node) in self.down:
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


ALL = [1, 2, 3]
HEALTHY = dict.fromkeys(ALL, ALL)


@pytest.mark.parametrize(
    ("network", "in_snapshot", "discovered", "confirmed"),
    [
        pytest.param(Network(this_host=1, lists=HEALTHY), ALL, ALL, [], id="a live member list needs no confirmation"),
        pytest.param(Network(this_host=1), [1], [1], [], id="a single node needs no confirmation"),
        pytest.param(Network(this_host=1), ALL, ALL, [2, 3], id="on a node, only the other addresses are confirmed"),
        pytest.param(Network(), ALL, ALL, ALL, id="on another machine, every address is confirmed"),
        pytest.param(
            Network(this_host=1, lists={2: ALL}, on_disk=ALL),
            ALL,
            ALL,
            [],
            id="peers in this host's database provide the live list",
        ),
        pytest.param(
            Network(this_host=1, lists={1: [1]}),
            ALL,
            ALL,
            [2, 3],
            id="a node that bootstrapped an empty cluster does not hide the others",
        ),
        pytest.param(
            Network(this_host=1, lists=HEALTHY),
            [1, 2, 3, 9],
            ALL,
            [],
            id="a stored address that is not a live member is ignored",
        ),
        pytest.param(
            Network(lists={number: [1, 2, 4] for number in (1, 2, 4)}, down=[3]),
            ALL,
            [1, 2, 4],
            ALL,
            id="a member that replaced another since the snapshot is found",
        ),
        pytest.param(Network(down=[2]), ALL, ALL, ALL, id="an unreachable node stays in the list"),
        pytest.param(
            Network(this_host=1, on_disk=ALL),
            [],
            ALL,
            [],
            id="without a snapshot, this host's database lists the nodes",
        ),
        pytest.param(Network(), [], [], [], id="nothing is found without a node or a snapshot"),
    ],
)
def test_discovers_nodes_and_confirms_addresses_known_only_from_the_store(
    network: Network, in_snapshot: list[int], discovered: list[int], confirmed: list[int]
) -> None:
    discovery = discover_for_recovery(network, endpoints=(), stored=members(in_snapshot), confirm=network.confirm)

    assert [node.name for node in discovery.nodes] == [f"cp{number}" for number in discovered]
    assert network.confirmed == [f"cp{number}" for number in confirmed]
    assert f"192.0.2.{network.this_host}" not in network.logins


@pytest.mark.parametrize(("on_disk", "confirmed"), [([], ["cp2", "cp3"]), (ALL, [])])
def test_plan_lists_the_nodes_after_the_local_data_was_moved_aside(on_disk, confirmed):
    network = Network(this_host=1, on_disk=on_disk)

    discovery = discover_for_recovery(network, endpoints=(), stored=(), planned=members(ALL), confirm=network.confirm)

    assert [node.name for node in discovery.nodes] == ["cp1", "cp2", "cp3"]
    assert network.confirmed == confirmed


def test_no_login_is_attempted_if_the_addresses_are_rejected():
    network = Network()

    def reject(nodes, from_store):
        raise Cancelled("not confirmed")

    with pytest.raises(Cancelled):
        discover_for_recovery(network, endpoints=(), stored=members(ALL), confirm=reject)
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

    assert discovery.nodes == ()
    assert network.logins == []


def test_only_the_host_is_taken_from_a_stored_member():
    network = Network()
    url = "https://mallory@192.0.2.1:2222"

    discovery = discover_for_recovery(
        network, endpoints=(), stored=[Member(1, "-x; id", (url,), ())], confirm=network.confirm
    )

    assert [node.flag_value for node in discovery.nodes] == ["x--id=192.0.2.1"]


def test_snapshot_of_other_nodes_is_not_restored_onto_this_cluster():
    network = Network(this_host=1, lists=HEALTHY)

    with pytest.raises(
        ConfigError, match=r"taken on 192\.0\.2\.7, 192\.0\.2\.8, but the detected etcd cluster runs on"
    ):
        discover_for_recovery(network, endpoints=(), stored=members([7, 8]), confirm=network.confirm)
    assert network.logins == []


@pytest.mark.parametrize(
    ("endpoint", "count"),
    [("https://127.0.0.1:2379", 3), ("https://192.0.2.2:2379", 3), ("https://127.0.0.1:4379", 0), ("https://other", 0)],
)
def test_this_host_is_used_only_if_the_configured_endpoint_is_its_cluster(endpoint, count):
    network = Network(this_host=1, lists=HEALTHY, on_disk=ALL)

    assert len(discover_from_this_host(network, endpoints=[endpoint]).nodes) == count
    assert network.logins == []


def test_specified_nodes_replace_the_member_list():
    network = Network(this_host=1, lists=HEALTHY)

    discovery = inspect_specified_nodes(network, [DiscoveredNode("", "192.0.2.1"), DiscoveredNode("b", "192.0.2.2")])

    assert [(node.name, node.is_local) for node in discovery.nodes] == [("b", False), ("cp1", True)]
    assert network.logins == ["192.0.2.2"]
