"""Tests that large watch responses are parsed in parts."""

from __future__ import annotations

import pytest

from etcd_dr.adapters.etcd.keys_watch import parse_in_fragments
from etcd_dr.adapters.etcd.proto import rpc_pb2


@pytest.mark.parametrize("is_fragment", [False, True])
@pytest.mark.parametrize(("event_count", "part_count"), [(0, 1), (5000, 1), (10_001, 3)])
def test_parts_keep_the_header_and_all_events(event_count: int, part_count: int, is_fragment: bool) -> None:
    events = [{"kv": {"key": b"%d" % number}} for number in range(event_count)]
    response = rpc_pb2.WatchResponse(header={"revision": 7}, fragment=is_fragment, events=events)

    parts = list(parse_in_fragments(response.SerializeToString()))

    assert [event for part in parts for event in part.events] == list(response.events)
    assert [part.fragment for part in parts] == [True] * (part_count - 1) + [is_fragment]
    assert {part.header.revision for part in parts} == {7}
