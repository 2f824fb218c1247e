"""How the keys outside Kubernetes are selected, grouped and described."""

from __future__ import annotations

import pytest

from etcd_dr.domain.clients.impact import ClientImpact, group_by_prefix, group_leased_keys
from etcd_dr.domain.clients.leases import LeaseDecision, LeaseState
from etcd_dr.domain.clients.selection import LeaseSelector, outside_kubernetes
from etcd_dr.domain.clients.summary import follow_up_tasks, summary_sections
from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.object_keys import ClusterKeys


@pytest.mark.parametrize(
    ("key", "value", "lease", "is_selected"),
    [
        (b"/service/orders/leader", b"pg1", 7, True),
        (b"/registry/services/web/1", b"192.0.2.1", -7, True),
        (b"/jobs/events/1", b"x", 7, True),
        (b"/service/orders/sync", b"pg1", 0, False),
        (b"/registry/events/shop/pulled", b"{}", 7, False),
        (b"/registry/masterleases/192.0.2.1", b"{}", 7, False),
        (b"/tenant/events/shop/pulled", b"k8s\0event", 7, False),
        (b"/tenant/events/shop/pulled", b'{"kind":"Event","apiVersion":"v1"}', 7, False),
        (b"/tenant/events/shop/pulled", b"k8s:enc:aescbc:v1:key:", 7, False),
    ],
)
def test_selects_the_leases_of_other_clients(key, value, lease, is_selected):
    record = KeyVersion(key, 5, value, create_revision=5, version=1, lease=lease).to_record()

    assert LeaseSelector([7, -7])(key, memoryview(record)) is is_selected


def test_keys_of_a_kubernetes_cluster_are_left_to_its_own_rules():
    keys = [b"/kubernetes.io/pods/a/b", b"/openshift.io/routes/a/b", b"compact_rev_key", b"/calico/ipam/1"]

    assert outside_kubernetes(keys, [ClusterKeys("/kubernetes.io")]) == [b"/calico/ipam/1"]


def test_many_folders_are_merged_into_their_parents():
    keys = [b"/apisix/routes/1", b"top", *(b"/sessions/%d/token" % number for number in range(100))]

    groups = list(group_by_prefix(keys, state="created"))

    assert [(g.prefix, g.count) for g in groups] == [("", 1), ("/apisix/routes/", 1), ("/sessions/", 100)]


def test_names_cannot_control_the_terminal_or_fill_the_plan():
    [group] = group_by_prefix([b"\x1b[2J/\xff" + b"x" * 10_000], state="created")

    assert group.prefix == "\\x1b[2J/"
    assert group.names == ("\\xff" + "x" * 199 + "...",)


def test_most_dangerous_keys_come_first_and_need_a_check():
    decisions = [
        *(LeaseDecision(b"/members/%d" % number, LeaseState.HELD) for number in range(5)),
        LeaseDecision(b"/old", LeaseState.ENDED, follows_newer_state=True),
        LeaseDecision(b"/leader", LeaseState.CHANGED_HANDS),
    ]
    impact = ClientImpact(compared_with="the running cluster", is_final=True, leased=group_leased_keys(decisions))

    [section] = summary_sections(impact)

    assert section.is_dangerous
    assert [line.partition(": ")[2] for line in section.lines[:3]] == [
        "/leader",
        "/old",
        "5 keys under /members/ (0, 1, 2, ...)",
    ]
    [task] = follow_up_tasks(impact)
    assert "/leader" in task
    assert "/old" not in task


@pytest.mark.parametrize(
    ("decision", "is_final", "is_dangerous"),
    [
        (LeaseDecision(b"/k", LeaseState.HELD), True, False),
        (LeaseDecision(b"/k", LeaseState.HELD), False, True),
        (LeaseDecision(b"/k", LeaseState.UNKNOWN), False, True),
        (LeaseDecision(b"/k", LeaseState.UNKNOWN, blocked_seconds=30), False, False),
        (LeaseDecision(b"/k", LeaseState.CHANGED_HANDS, is_data=True), True, False),
    ],
)
def test_only_a_key_that_can_return_to_a_former_holder_is_dangerous(decision, is_final, is_dangerous):
    [section] = summary_sections(ClientImpact(is_final=is_final, leased=group_leased_keys([decision])))

    assert section.is_dangerous is is_dangerous


def test_group_of_blocked_keys_states_the_longest_time():
    decisions = [LeaseDecision(b"/k/%d" % seconds, LeaseState.UNKNOWN, blocked_seconds=seconds) for seconds in (30, 5)]
    impact = ClientImpact(leased=group_leased_keys(decisions))

    [section] = summary_sections(impact)
    [task] = follow_up_tasks(impact)

    assert section.lines[0].endswith("blocked for up to 30 s: 2 keys under /k/ (30, 5)")
    assert "30 s" in task


def test_nothing_is_said_if_no_key_is_affected():
    assert list(summary_sections(ClientImpact(notes=("no newer state is readable",)))) == []
