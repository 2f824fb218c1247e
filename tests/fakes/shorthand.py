"""Snapshots in a word each, for tables: `written("18..20 20T11,damaged 2020-01-01,pinned,revision=9")`.

- A word begins with a time, less what it has in common with 2026-08-20T00:00: `19`, `19T23`, `20T11:30`, `05-01`.
  `A..B` is one snapshot of each day from A to B, or of each hour where both have one.
- After a comma come a state of `fakes.catalog.snapshot` (else it is proven), any of its fields as `name=value`, and
  the names of MARKS.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import replace
from datetime import datetime, timedelta
from typing import Any

from etcd_dr.domain.digest import Digest
from etcd_dr.domain.snapshots.catalog import TIME_LABEL
from etcd_dr.domain.snapshots.manifest import CompanionEntry, CompanionsFacts, StageFacts
from etcd_dr.domain.snapshots.pin import Pin
from etcd_dr.domain.snapshots.snapshot import DataPresence, Snapshot
from etcd_dr.domain.snapshots.verification import DrillRecord, VerificationLevel, VerificationOrigin, VerificationResult
from fakes.catalog import moment, snapshot, with_proof

AGE = (StageFacts(name="age", parameters={"recipients": ("age1alice",)}),)


def at(text: str) -> datetime:
    day, _, time = text.partition("T")
    return moment(f"{'2026-08-20'[: 10 - len(day)]}{day}T{time or '00'}")


def changed(one: Snapshot, **fields: object) -> Snapshot:
    """Return the snapshot with other fields in its manifest."""
    return one.with_records(manifest=one.manifest.replace(**fields))


def companions(*names: str, size_bytes: int = 1, stages: tuple[StageFacts, ...] = ()) -> CompanionsFacts:
    """Return what a manifest says of files that lie beside its database."""
    digest, files = Digest.of_sha256(bytes(32)), tuple(CompanionEntry(name=name, size_bytes=1) for name in names)
    sizes = {"plain_size_bytes": 2 * size_bytes, "stored_size_bytes": size_bytes}
    return CompanionsFacts(plain_digest=digest, stored_digest=digest, stages=stages, files=files, **sizes)


def _proven(level: VerificationLevel, *, hours: int = 1, **more: object) -> Callable[[Snapshot], Snapshot]:
    return lambda one: with_proof(changed(one, stages=AGE), level, at=one.taken_at + timedelta(hours=hours), **more)


MARKS: dict[str, Callable[[Snapshot], Snapshot]] = {
    "pinned": lambda one: replace(one, pin=Pin(at=one.taken_at, by="somebody", reason="before an upgrade")),
    "lost": lambda one: replace(one, data=DataPresence.MISSING),
    "cut": lambda one: replace(one, data=DataPresence.SIZE_DIFFERS),
    "drilled": _proven(VerificationLevel.RESTORABLE, drill=DrillRecord(phases={}, rto_seconds=30.0)),
    "scratch_drilled": _proven(VerificationLevel.RESTORABLE, made_from=VerificationOrigin.SCRATCH),
    "drill_failed": _proven(VerificationLevel.RESTORABLE, result=VerificationResult.FAILED),
    "opened": _proven(VerificationLevel.INTACT, hours=240),
    "file_dated": lambda one: changed(one, labels={TIME_LABEL: "file"}),
}


def written(words: str) -> list[Snapshot]:
    return [one for word in words.split() for one in _of_word(word)]


def _of_word(word: str) -> Iterator[Snapshot]:
    times, *marks = word.split(",")
    first, _, last = times.partition("..")
    step = timedelta(hours=1 if "T" in last else 24)
    fields: dict[str, Any] = {}
    for name, has_value, value in (mark.partition("=") for mark in marks if mark not in MARKS):
        fields |= {name: int(value) if value.isdigit() else value} if has_value else {"state": name}
    for number in range((at(last or first) - at(first)) // step + 1):
        one = snapshot(at(first) + number * step, **fields)
        for mark in marks:
            one = MARKS[mark](one) if mark in MARKS else one
        yield one
