"""The members that are declared damaged if their records differ, and the conflicts that the user must resolve."""

from __future__ import annotations

import struct

import pytest

from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.recovery.assessment import DataComparison, MemberAssessment, MemberVerdict
from etcd_dr.domain.recovery.inspection.record_differences import RecordDifference, RecordEvidence, judge_differences

NO_EVIDENCE = RecordEvidence()


def members(*revisions):
    common = {"id": None, "is_voter": True, "peer_urls": (), "client_urls": (), "evidence": ()}
    return [
        MemberAssessment(name=f"cp{number}", node="", verdict=MemberVerdict.DOWN, revision=revision, **common)
        for number, revision in enumerate(revisions, start=1)
    ]


def difference(*values, revision=5):
    """Return a record whose value on member N is the Nth value. None stands for a missing record."""
    records = {
        f"cp{number}": None if value is None else KeyVersion(b"/key", revision, value).to_record()
        for number, value in enumerate(values, start=1)
    }
    return RecordDifference(struct.pack(">QcQ", revision, b"_", 0), records)


def test_members_without_differences_need_no_decision():
    assert judge_differences(members(10, 10), [], NO_EVIDENCE) == DataComparison()


def test_the_wal_does_not_decide_against_a_member_that_lacks_the_record():
    evidence = RecordEvidence(logged_puts={(b"/key", hash(b"a"))})

    assert judge_differences(members(10, 10), [difference(b"a", b"b")], evidence).damaged.keys() == {"cp2"}
    assert judge_differences(members(10, 10), [difference(b"a", None)], evidence).conflict


def test_a_conflict_names_the_damage_that_is_certain():
    differences = [difference(b"a", b"b", b"c"), difference(b"a", b"a", b"b", revision=6)]

    assert "The data on cp3 is damaged" in judge_differences(members(10, 10, 10), differences, NO_EVIDENCE).conflict


@pytest.mark.parametrize(("revision", "is_conflict"), [(20, False), (21, True)])
def test_a_damaged_member_is_kept_if_it_is_ahead_of_all_intact_members(revision, is_conflict):
    comparison = judge_differences(members(10, 20, revision), [difference(b"a", b"a", b"b")], NO_EVIDENCE)

    assert bool(comparison.conflict) is is_conflict


@pytest.mark.parametrize(("count", "end"), [(10, "(revision 11)."), (11, "(revision 11), at least 1 more record.")])
def test_a_conflict_lists_ten_keys(count, end):
    differences = [difference(b"a", b"b", revision=revision) for revision in range(2, 2 + count)]

    assert end in judge_differences(members(20, 20), differences, NO_EVIDENCE).conflict
