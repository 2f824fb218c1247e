"""The member list and the cluster version that a log describes."""

from __future__ import annotations

import json

from etcd_dr.domain.wal_replay.cluster_records import LoggedCluster, is_data_request
from etcd_dr.domain.wal_replay.raft_log import RaftEntry
from fakes.member_log import bytes_field, put, varint_field

ADD, REMOVE, UPDATE, ADD_LEARNER = range(4)


def conf_change(kind: int, member_id: int, **context: object) -> RaftEntry:
    data = varint_field(2, kind) + varint_field(3, member_id) + bytes_field(4, json.dumps(context).encode())
    return RaftEntry(1, True, data)


def records_after(*entries: RaftEntry) -> LoggedCluster:
    records = LoggedCluster()
    records.apply([conf_change(ADD, 1, peerURLs=["https://a"]), *entries])
    return records


def test_learner_votes_only_after_its_promotion() -> None:
    add = conf_change(ADD_LEARNER, 2, peerURLs=["https://b"], isLearner=True)

    assert records_after(add).voter_ids == [1]
    assert records_after(add, conf_change(ADD, 2, isPromote=True)).voter_ids == [1, 2]


def test_removed_member_cannot_return() -> None:
    add = conf_change(ADD, 2, peerURLs=["https://b"])

    records = records_after(add, conf_change(REMOVE, 2), add)

    assert (records.voter_ids, records.removed_ids) == ([1], {2})


def test_member_with_a_used_peer_url_is_rejected() -> None:
    assert records_after(conf_change(ADD, 2, peerURLs=["https://a"])).voter_ids == [1]


def test_update_changes_the_peer_urls() -> None:
    assert records_after(conf_change(UPDATE, 1, peerURLs=["https://b"])).members[1].peer_urls == ("https://b",)


def test_invalid_change_is_ignored() -> None:
    assert records_after(RaftEntry(2, True, b"\xff\xff"), conf_change(REMOVE, 9)).voter_ids == [1]


def test_cluster_version_is_recorded_but_not_replayed() -> None:
    set_version = RaftEntry(2, False, bytes_field(1300, bytes_field(1, b"3.6.0")))

    assert records_after(set_version).version == "3.6.0"
    assert not is_data_request(set_version)
    assert is_data_request(RaftEntry(3, False, bytes_field(*put(b"/a", b"1"))))
