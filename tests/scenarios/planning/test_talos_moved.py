"""Planning for Talos nodes that have booted at new addresses. The store has a snapshot from the old addresses."""

from __future__ import annotations

from collections.abc import Mapping

import pytest

from builders.planning_result import PlanningResult, changes_before_start
from etcd_dr.domain.health.log_causes import Cause
from etcd_dr.domain.recovery.assessment import MemberVerdict, QuorumStatus, UserDeclaration
from etcd_dr.domain.recovery.candidate import RecoveryMethod
from etcd_dr.domain.recovery.data_loss.losses import NO_LOSS
from etcd_dr.domain.recovery.plan import extract_plan_facts
from etcd_dr.domain.talos.maintenance import ADDRESSES
from etcd_dr.domain.talos.node_state import DATA_DIRECTORY, DATABASE_FILE, ETCD_SPEC
from etcd_dr.domain.talos.steps import TalosCompareConfigs, TalosWipe
from etcd_dr.errors import EtcdError, UsageError
from fakes.talos import FakeFleet, FakeTalosNode
from model.talos_observation import TalosHarness
from model.truth import World

pytestmark = pytest.mark.usefixtures("cached_yaml")

ALL_MOVED = {"cp1": "10.9.0.1", "cp2": "10.9.0.2", "cp3": "10.9.0.3"}
ROTATED = {"cp1": "10.0.0.2", "cp2": "10.0.0.3", "cp3": "10.0.0.1"}


class Network(FakeFleet):
    """Nothing responds at an address that no node has."""

    def open(self, address: str) -> FakeTalosNode:
        try:
            return super().open(address)
        except KeyError:
            return FakeTalosNode(address, is_off=True)


class MovedCluster(TalosHarness):
    """The members cp1, cp2 and so on, which are registered at 10.0.0.1, 10.0.0.2 and so on."""

    def __init__(self, *member_states: str, store: str = "older") -> None:
        super().__init__(World.of(member_states, store, is_talos=True))
        self.nodes: dict[str, FakeTalosNode] = {name: self.node(name) for name in self._world.machines}

    def move(self, hosts: Mapping[str, str], *, renames: bool = False) -> None:
        """Give the nodes these addresses. With `renames`, the host name follows the address, as it can with DHCP."""
        fleet = Network(0)
        fleet.cluster_id = self.fleet.cluster_id
        for name, old in self.nodes.items():
            host = hosts.get(name, old.address.partition(":")[0])
            node = fleet.add(name, host)
            vars(node).update(vars(old), address=node.address)
            self.nodes[name] = node
            self.advertise(name, host, hostname=f"cp{host[-1]}" if renames else name)
        self.fleet = fleet

    def advertise(self, name: str, *hosts: str, hostname: str = "", **spec: object) -> None:
        spec |= {"name": hostname or name, "advertisedAddresses": list(hosts), "image": "etcd:v3.5.30"}
        self.nodes[name].publish(ETCD_SPEC, "etcd", spec)

    def wait_for_quorum(self, *names: str) -> None:
        """Make etcd run without responding, as it does after a boot until it has reached a majority."""
        for name in names or self.nodes:
            self.nodes[name].stop_etcd("Running", "Started task etcd")

    def assess_with_lost(self, name: str) -> PlanningResult:
        self.declarations = {name: UserDeclaration.LOST}
        return self.assess()


def assert_rebuilds_without_loss(result: PlanningResult, *, source: str) -> None:
    assert result.quorum is QuorumStatus.LOST_FOR_GOOD
    assert (result.recommended.method, result.recommended.target) == (RecoveryMethod.REBUILD, source)
    assert result.recommended.loss.text == NO_LOSS.text
    assert RecoveryMethod.START not in result.possible_methods


@pytest.mark.parametrize("store", ["older", "none"])
@pytest.mark.parametrize("renames", [False, True])
@pytest.mark.parametrize("hosts", [ALL_MOVED, ROTATED], ids=["another network", "exchanged addresses"])
def test_rebuilds_from_the_newest_member_if_all_nodes_moved(hosts: dict[str, str], renames: bool, store: str) -> None:
    cluster = MovedCluster("lagging", "stopped", "stopped", store=store)
    cluster.move(hosts, renames=renames)
    cluster.wait_for_quorum()

    result = cluster.assess()

    assert_rebuilds_without_loss(result, source="cp2")
    assert {member.name: member.node for member in result.assessment.members} == hosts
    assert result.causes == dict.fromkeys(hosts, Cause.ADDRESS_CHANGED)
    assert "https://10.0.0.2:2380" in result.member("cp2").evidence[-1]
    [founder] = result.plan.expected.members
    assert founder.peer_urls == (f"https://{founder.node}:2380",)
    assert {step.node for step in result.steps(TalosWipe)} == set(hosts.values())


def test_plan_checks_that_the_joining_nodes_do_not_depend_on_an_old_address() -> None:
    cluster = MovedCluster("stopped", "stopped")
    cluster.move(ALL_MOVED)

    [comparison] = cluster.assess().steps(TalosCompareConfigs)

    assert comparison.lost_addresses == ("10.0.0.1", "10.0.0.2")


@pytest.mark.parametrize("state", ["stopped", "partitioned"])
def test_rebuilds_whether_the_moved_members_have_failed_or_respond(state: str) -> None:
    cluster = MovedCluster("stopped", "stopped", state)
    cluster.move(ALL_MOVED)

    assert_rebuilds_without_loss(cluster.assess(), source="cp1")


def test_rebuilds_if_the_only_node_at_its_old_address_is_empty() -> None:
    cluster = MovedCluster("stopped", "stopped", "wiped")
    cluster.move({"cp1": "10.9.0.1", "cp2": "10.9.0.2"})

    assert_rebuilds_without_loss(cluster.assess(), source="cp1")


def test_reboots_a_stopped_member_at_its_old_address_which_the_others_can_reach() -> None:
    cluster = MovedCluster("stopped", "stopped", "stopped")
    cluster.move({"cp1": "10.9.0.1", "cp2": "10.9.0.2"})
    cluster.wait_for_quorum("cp1", "cp2")

    assert cluster.assess().recommended.method is RecoveryMethod.START


def test_rebuilds_if_a_running_member_at_its_old_address_has_not_brought_quorum_back() -> None:
    cluster = MovedCluster("stopped", "stopped", "stopped")
    cluster.move({"cp1": "10.9.0.1", "cp2": "10.9.0.2"})
    cluster.wait_for_quorum()

    assert_rebuilds_without_loss(cluster.assess(), source="cp1")


def test_node_that_joined_after_the_snapshot_counts_as_a_voter_if_its_database_is_unreadable() -> None:
    cluster = MovedCluster("stopped")
    cluster.nodes["cp2"] = MovedCluster("stopped", "stopped").nodes["cp2"]
    cluster.move({})
    cluster.nodes["cp2"].fail("Read", EtcdError("the request failed"))

    assert [member.node for member in cluster.assess().assessment.voters] == ["10.0.0.1", "10.0.0.2"]


def test_saved_plan_notices_a_member_that_has_joined_since() -> None:
    planned = MovedCluster("stopped", "stopped")
    planned.move(ALL_MOVED)
    later = MovedCluster("stopped", "stopped", "powered off")
    del later.nodes["cp3"]
    later.move(ALL_MOVED)
    plan = planned.assess().plan

    changes = changes_before_start(plan, extract_plan_facts(later.assess().assessment))

    assert "a member at https://10.0.0.3:2380 has joined the cluster" in changes


def test_cluster_that_merely_lacks_quorum_has_no_changed_address() -> None:
    cluster = MovedCluster("stopped", "stopped", "stopped")
    cluster.wait_for_quorum()

    result = cluster.assess()

    assert result.quorum is QuorumStatus.MAY_RETURN
    assert result.causes == {}
    assert not [note for note in result.assessment.notes if "address" in note]


@pytest.mark.parametrize(
    ("advertised", "listeners", "has_moved"),
    [
        pytest.param(["fd00::9", "10.9.0.1"], ["0.0.0.0"], False, id="the old address is still reachable"),
        pytest.param(["fd00::9", "10.0.0.1"], ["fd00::9", "10.0.0.1"], False, id="one address is unchanged"),
        pytest.param(["fd00::9", "10.9.0.1"], ["fd00::9", "10.9.0.1"], True, id="etcd ignores the old address"),
    ],
)
def test_node_that_still_has_its_old_address(advertised: list[str], listeners: list[str], has_moved: bool) -> None:
    cluster = MovedCluster("stopped", "stopped")
    cluster.advertise("cp1", *advertised, listenPeerAddresses=listeners)
    cluster.nodes["cp1"].publish(ADDRESSES, "eth0", {"address": "10.0.0.1/24", "scope": "global"})

    assert cluster.assess().causes == ({"cp1": Cause.ADDRESS_CHANGED} if has_moved else {})


@pytest.mark.parametrize("call", [f"List {ADDRESSES.type}", "Read"])
def test_reports_that_it_cannot_check_the_address_if_an_input_is_missing(call: str) -> None:
    cluster = MovedCluster("stopped", "stopped")
    cluster.move(ALL_MOVED)
    cluster.wait_for_quorum()
    cluster.nodes["cp2"].fail(call, EtcdError("the request failed"))

    result = cluster.assess()

    assert result.causes == {"cp1": Cause.ADDRESS_CHANGED}
    assert [note for note in result.assessment.notes if note.startswith("cannot check whether the address of cp2")]


@pytest.mark.parametrize(
    ("count", "hosts"),
    [(1, {"cp1": "10.9.0.1"}), (3, {"cp3": "10.9.0.3"}), (3, {"cp2": "10.0.0.3", "cp3": "10.0.0.2"})],
)
def test_leaves_a_healthy_member_to_talos_which_updates_its_peer_url(count: int, hosts: dict[str, str]) -> None:
    cluster = MovedCluster(*["running"] * count)
    cluster.move(hosts)

    result = cluster.assess()

    assert result.recommended.method is RecoveryMethod.NOTHING
    assert {name: result.member(name).node for name in hosts} == hosts
    assert [note for note in result.assessment.notes if f"https://10.0.0.{count}:2380" in note]


def test_replaces_a_moved_member_that_runs_outside_the_quorum() -> None:
    cluster = MovedCluster("running", "running", "lagging")
    cluster.move({"cp2": "10.0.0.3", "cp3": "10.0.0.2"})
    cluster.wait_for_quorum("cp3")

    result = cluster.assess()

    assert (result.recommended.method, result.recommended.target) == (RecoveryMethod.REPLACE, "cp3")
    assert [step.node for step in result.steps(TalosWipe)] == ["10.0.0.2"]
    assert RecoveryMethod.START not in result.possible_methods


def test_reboots_a_moved_member_that_has_stopped_if_the_cluster_has_quorum() -> None:
    cluster = MovedCluster("running", "running", "stopped")
    cluster.move({"cp3": "10.9.0.3"})

    assert cluster.assess().recommended.method is RecoveryMethod.START


def test_member_that_only_the_databases_list_can_be_declared_lost() -> None:
    cluster = MovedCluster("stopped", "stopped", "powered off", store="none")
    del cluster.nodes["cp3"]
    cluster.move(ALL_MOVED)

    assert "--assume-lost cp3" in cluster.assess().candidate(RecoveryMethod.REBUILD).obstacle
    assert_rebuilds_without_loss(cluster.assess_with_lost("cp3"), source="cp1")
    with pytest.raises(UsageError):
        cluster.assess_with_lost("cp4")


def test_replaces_a_stopped_member_whose_data_belongs_to_a_removed_member() -> None:
    cluster = MovedCluster("running", "running", "stopped")
    removed = MovedCluster("running", "running", "running", "stopped").nodes["cp4"]
    wal = next(body for path, [body] in removed.files.items() if path.startswith(f"{DATA_DIRECTORY}/member/wal"))
    cluster.nodes["cp3"].store_data(cluster.nodes["cp3"].files[DATABASE_FILE][0], wal=wal)

    result = cluster.assess()

    assert result.abnormal_members == {"cp3": MemberVerdict.DAMAGED}
    assert result.recommended.method is RecoveryMethod.REPLACE
