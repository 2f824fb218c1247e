"""Tests of joins to a cluster whose members are registered with peer URLs that a new member cannot use."""

from __future__ import annotations

import pytest

from builders.planning import PlanningHarness
from etcd_dr.domain.kubeadm.steps import JoinControlPlane
from etcd_dr.domain.recovery.candidate import PlanOptions, RecoveryMethod
from etcd_dr.domain.recovery.steps import AddLearner, StartEtcd, UpdatePeerUrls

OWN_URL = "https://10.0.0.1:2380"
DEFAULT_URL = "http://localhost:2380"
REPLACE = PlanOptions(method=RecoveryMethod.REPLACE)


def leave_one_member(
    planning: PlanningHarness, *, registered: str, advertised: str = OWN_URL, listener: str = OWN_URL
) -> None:
    """Make cp1 the only member, next to the empty node cp2."""
    planning.set_members("cp1")
    planning.set_nodes(["cp1", "cp2"])
    planning.wipe("cp2")
    planning.update_launch_config("cp1", peer_urls=(advertised,), peer_listeners=(listener,))
    planning.node("cp1").addresses = frozenset({"10.0.0.1", "192.168.0.1", "127.0.0.1"})
    planning.node("cp1").registered_peer_urls = (registered,)
    planning.member("cp1").peer_urls = (registered,)


@pytest.mark.parametrize(
    "registered",
    [
        "http://localhost:2380",
        "https://localhost:2380",
        "https://127.0.0.1:2380",
        "https://[::1]:2380",
        "https://0.0.0.0:2380",
        "http://10.0.0.1:2380",
        "https://10.0.0.1:2379",
        "https://10.9.9.9:2380",
        "https://former-name:2380",
    ],
)
@pytest.mark.parametrize("listener", [OWN_URL, "https://0.0.0.0:2380"])
def test_corrects_the_peer_url_before_the_join(planning: PlanningHarness, registered: str, listener: str) -> None:
    leave_one_member(planning, registered=registered, listener=listener)

    result = planning.assess(REPLACE)

    [update] = result.steps(UpdatePeerUrls)
    [addition] = result.steps(AddLearner)
    [start] = result.steps(StartEtcd)
    assert (update.member, update.peer_urls) == ("cp1", (OWN_URL,))
    assert update.phase < addition.phase
    assert start.joins["cp1"] == (OWN_URL,)
    assert registered in result.plan.chosen.summary


def test_corrects_an_address_of_the_node_on_which_etcd_does_not_listen(planning: PlanningHarness) -> None:
    leave_one_member(planning, registered="https://192.168.0.1:2380")

    [update] = planning.assess(REPLACE).steps(UpdatePeerUrls)

    assert update.peer_urls == (OWN_URL,)


def test_registers_the_listener_if_the_settings_advertise_the_default(planning: PlanningHarness) -> None:
    leave_one_member(planning, registered="http://localhost:2380", advertised="http://localhost:2380")

    [update] = planning.assess().steps(UpdatePeerUrls)

    assert update.peer_urls == (OWN_URL,)


@pytest.mark.parametrize("listener", [OWN_URL, "https://0.0.0.0:2380"])
def test_registers_an_advertised_address_behind_nat(planning: PlanningHarness, listener: str) -> None:
    leave_one_member(planning, registered=DEFAULT_URL, advertised="https://203.0.113.1:2380", listener=listener)

    [update] = planning.assess(REPLACE).steps(UpdatePeerUrls)

    assert update.peer_urls == ("https://203.0.113.1:2380",)


def test_keeps_the_urls_of_a_quorum_behind_nat_whose_bootstrap_flags_were_removed(planning: PlanningHarness) -> None:
    for number in (1, 2):
        name = f"cp{number}"
        planning.update_launch_config(name, peer_urls=(DEFAULT_URL,), peer_listeners=(f"https://10.0.0.{number}:2380",))
        planning.node(name).addresses = frozenset({f"10.0.0.{number}"})
        planning.node(name).registered_peer_urls = (f"https://203.0.113.{number}:2380",)
        planning.member(name).peer_urls = (f"https://203.0.113.{number}:2380",)
    planning.wipe("cp3")

    result = planning.assess()

    assert result.plan.method is RecoveryMethod.REPLACE
    assert result.steps(UpdatePeerUrls) == []


def test_corrects_the_peer_url_before_blank_machines_join(planning: PlanningHarness) -> None:
    leave_one_member(planning, registered="http://localhost:2380")
    planning.plane.nodes = (planning.node("cp1"),)
    planning.node("cp1").writers = {"kube-apiserver": True}
    planning.add_blank_machine("cp2")
    planning.add_blank_machine("cp3")

    kinds = [type(step) for step in planning.assess().plan.steps]

    assert [kind for kind in kinds if kind in (UpdatePeerUrls, JoinControlPlane)] == [
        UpdatePeerUrls,
        JoinControlPlane,
        JoinControlPlane,
    ]


@pytest.mark.parametrize("listener", ["https://0.0.0.0:2380", "https://127.0.0.1:2380"])
def test_names_the_command_if_the_correct_url_is_unknown(planning: PlanningHarness, listener: str) -> None:
    loopback = "https://localhost:2380"
    leave_one_member(planning, registered=loopback, advertised=loopback, listener=listener)

    candidate = planning.assess().candidate(RecoveryMethod.REPLACE)

    assert not candidate.is_possible
    assert loopback in candidate.obstacle
    assert "--peer-urls=https://cp1.example:2380" in candidate.obstacle
    assert ("--listen-peer-urls" in candidate.obstacle) is ("127.0.0.1" in listener)


@pytest.mark.parametrize(
    ("registered", "advertised", "listener", "joining"),
    [
        pytest.param(*["http://127.0.0.1:2380"] * 3, "http://127.0.0.1:2480", id="one machine"),
        pytest.param("http://localhost:2380", *["http://127.0.0.1:2380"] * 2, "http://[::1]:2480", id="spelling"),
        pytest.param(*["https://203.0.113.1:443"] * 2, OWN_URL, "https://cp2:2380", id="proxy"),
        pytest.param("https://192.168.0.1:2380", OWN_URL, "https://0.0.0.0:2380", "https://cp2:2380", id="two NICs"),
        pytest.param("https://203.0.113.1:2380", DEFAULT_URL, OWN_URL, "https://cp2:2380", id="NAT"),
        pytest.param("https://203.0.113.1:2380", DEFAULT_URL, "https://[::]:2380", "https://cp2:2380", id="as advised"),
        pytest.param("https://name-in-certificate:2380", DEFAULT_URL, OWN_URL, "https://cp2:2380", id="other name"),
        pytest.param("https://cp1.example:2380", OWN_URL, OWN_URL, "https://cp2:2380", id="own name"),
    ],
)
def test_keeps_a_usable_peer_url(
    planning: PlanningHarness, registered: str, advertised: str, listener: str, joining: str
) -> None:
    leave_one_member(planning, registered=registered, advertised=advertised, listener=listener)
    planning.update_launch_config("cp2", peer_urls=(joining,))

    result = planning.assess()

    [start] = result.steps(StartEtcd)
    assert result.steps(UpdatePeerUrls) == []
    assert start.joins["cp1"] == (registered,)
