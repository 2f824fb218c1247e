"""Which snapshots are shown as objects of Kubernetes, and what is written for that."""

from __future__ import annotations

from dataclasses import replace
from datetime import timedelta
from typing import Any

import pytest

from etcd_dr.domain.operator.requests import (
    UID_LABEL,
    RecordChanges,
    RequestKind,
    RequestPhase,
    RequestResource,
    build_snapshot_result,
    plan_records,
)
from etcd_dr.domain.snapshots.snapshot import Snapshot
from fakes.catalog import catalog_of
from fakes.clock import MORNING
from fakes.shorthand import changed, written

OLD, MIDDLE, NEW, DAMAGED, GONE = written("20T01..20T03 20T03,damaged 19")
ASKING = RequestResource(RequestKind.SNAPSHOT, "prod", "now", uid="asking", version="1", created_at=MORNING)
ASKED_FOR, FOUND_DAMAGED = (changed(each, labels={UID_LABEL: ASKING.uid}) for each in (NEW, DAMAGED))


def record_of(shown: Snapshot, **other: Any) -> RequestResource:
    answered = replace(ASKING, phase=RequestPhase.COMPLETED, result=build_snapshot_result(shown, store="main"))
    return replace(answered, **{"name": f"prod-{shown.id}", "uid": f"uid-{shown.id}", "is_record": True} | other)


SHOWN = [record_of(NEW), record_of(MIDDLE)]
DONE, TWIN = record_of(NEW, uid=ASKING.uid, is_record=False), record_of(NEW, uid="twin")
# A record is written in two calls; whoever died between them leaves a shell.
FRESH = record_of(OLD, result=None, created_at=MORNING + timedelta(minutes=9, seconds=50))
STALE = record_of(OLD, result=None, uid="stale")
SURPLUS = (record_of(OLD), record_of(GONE))

# The objects that are there, the newest of three snapshots of which two are to be shown, and what changes.
SITUATIONS = [
    pytest.param([], NEW, {"to_put": (NEW, MIDDLE)}, id="the newest come first and the rest not at all"),
    pytest.param(SHOWN, NEW, {}, id="what is right already is left alone"),
    pytest.param([*SHOWN, *SURPLUS], NEW, {"to_delete": SURPLUS}, id="what fell out of the limit or the store goes"),
    pytest.param(SHOWN, DAMAGED, {"to_put": (DAMAGED,)}, id="one that turned out damaged is shown so"),
    pytest.param([ASKING, SHOWN[1]], ASKED_FOR, {}, id="a request shows its snapshot, also before its answer"),
    pytest.param([SHOWN[1]], ASKED_FOR, {"to_put": (ASKED_FOR,)}, id="when the request has gone, the record comes"),
    pytest.param([DONE, SHOWN[1]], ASKED_FOR, {}, id="an answer that is right stays"),
    pytest.param(
        [DONE, SHOWN[1]], FOUND_DAMAGED, {"to_refresh": ((DONE, FOUND_DAMAGED),)}, id="an answer hides no damage"
    ),
    pytest.param([*SHOWN, record_of(GONE, cluster="edge")], NEW, {}, id="records of other clusters are not touched"),
    pytest.param([TWIN, *SHOWN], NEW, {"to_delete": (TWIN,)}, id="a twin goes"),
    pytest.param([*SHOWN, FRESH, STALE], NEW, {"to_delete": (STALE,)}, id="a shell goes after a moment"),
]


def planned(seen: list[RequestResource], newest: Snapshot, *, limit: int = 2) -> RecordChanges:
    now = MORNING + timedelta(minutes=10)
    return plan_records(catalog_of(OLD, MIDDLE, newest), seen, store="main", limit=limit, now=now)


@pytest.mark.parametrize(("seen", "newest", "changes"), SITUATIONS)
def test_records_follow_the_store(seen: list[RequestResource], newest: Snapshot, changes: dict[str, Any]) -> None:
    assert planned(seen, newest) == RecordChanges(**changes)


def test_limit_of_none_takes_away_what_an_earlier_configuration_showed() -> None:
    assert planned(SHOWN[:1], NEW, limit=0) == RecordChanges((), (SHOWN[0],))
