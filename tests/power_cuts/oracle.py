"""Compares a recovered state and the stated loss with the record of a history and with the damaged files."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass, replace
from enum import StrEnum
from itertools import pairwise

from etcd_dr.domain.recovery.candidate import Candidate
from etcd_dr.domain.recovery.data_loss.losses import Loss
from power_cuts.disks import DATABASE, Disk, Frame
from power_cuts.histories import History
from power_cuts.load import Acknowledgment
from power_cuts.states import State, read_stored_state


class Outcome(StrEnum):
    NO_LOSS = "no loss"
    STATED_LOSS = "stated loss"
    UNKNOWN_LOSS = "unknown loss"
    TRACELESS_LOSS = "loss without a trace on any disk"
    UNVERIFIABLE_VALUE = "wrong value, named or undetectable"
    NO_METHOD = "no method available"


@dataclass(frozen=True)
class Remains:
    """What the damaged files still show.

    Attributes:
        indexes: For each member, the indexes of the committed entries that can be read and verified.
        damaged_ends: The members whose WAL is missing, or visibly damaged after its last intact record.
        intact_databases: The members whose database is unchanged.
        stored_revision: The highest revision in those databases and in the store.
    """

    indexes: Mapping[str, frozenset[int]]
    damaged_ends: frozenset[str]
    intact_databases: frozenset[str]
    stored_revision: int

    @classmethod
    def of(cls, history: History, disks: Mapping[str, Disk], *, has_snapshot: bool = False) -> Remains:
        committed_terms: dict[int, int] = {}
        for frames in history.frames.values():
            for frame in frames:
                committed_terms[frame.index] = max(frame.term, committed_terms.get(frame.index, 0))
        indexes = {}
        damaged_ends = set()
        for name, disk in disks.items():
            frames = history.frames[name]
            intact = {frame for frame in frames if _is_unchanged(frame, history.disks[name], disk)}
            # The checksum of a record continues the checksum of the previous record.
            verifiable = [frame for previous, frame in pairwise(frames) if previous in intact and frame in intact]
            indexes[name] = frozenset(f.index for f in verifiable if f.index and f.term == committed_terms[f.index])
            last = next((frame for frame in reversed(frames) if frame in intact), None)
            if last is None or any(disk[last.name].data[last.end :]):
                damaged_ends.add(name)
        databases = {n: disk[DATABASE] for n, disk in disks.items() if disk.get(DATABASE) == history.disks[n][DATABASE]}
        revisions = [read_stored_state(file.slice(0, file.size)).revision for file in databases.values()]
        stored_revision = max([history.snapshot_revision if has_snapshot else 0, *revisions])
        return cls(indexes, frozenset(damaged_ends), frozenset(databases), stored_revision)

    def has_in_wal(self, write: Acknowledgment) -> bool:
        return any(write.index in indexes for indexes in self.indexes.values())


def _is_unchanged(frame: Frame, original: Disk, damaged: Disk) -> bool:
    expected = original[frame.name].slice(frame.start, frame.end)
    return frame.name in damaged and damaged[frame.name].slice(frame.start, frame.end) == expected


def find_in_record(history: History, state: State) -> int | None:
    """Return the position of the last acknowledgment after which the cluster had this state."""
    record = history.load.record
    return next((position for position in reversed(range(len(record))) if record[position].state == state), None)


def check_result(history: History, remains: Remains, state: State, chosen: Candidate) -> Outcome:
    """Assert that the cluster really had the state, and that the stated loss is not too low."""
    loss = chosen.loss
    position = find_in_record(history, state)
    if position is None and _differs_only_in_unverifiable_values(history, remains, state, chosen):
        return Outcome.UNVERIFIABLE_VALUE
    assert position is not None, f"the cluster never had this state: {_describe_difference(history, state)}"
    missing = [later for later in history.load.record[position + 1 :] if later.is_write]
    readable = [
        write for write in missing if remains.has_in_wal(write) or write.state.revision <= remains.stored_revision
    ]
    facts = f'{len(missing)} writes are missing, {len(readable)} are readable, and the stated loss is "{loss.text}"'

    readable_bound = _bound_on_readable_writes(loss)
    if counted := re.search(r"up to ([\d,]+) writes? in the WAL", loss.text):
        in_wal = [write for write in missing if remains.has_in_wal(write)]
        assert len(in_wal) <= _number(counted), f"the count is too low: {facts}"
    if readable_bound is not None:
        assert len(readable) <= readable_bound, f"the loss is too low: {facts}"
    if readable_bound is not None and (missing or chosen.method.chooses_data):
        # Every majority must include a member whose WAL has a plausible end.
        assert len(remains.damaged_ends) <= len(remains.indexes) // 2, f"the loss must be unknown: {facts}"
    if at_least := re.search(r"at least ([\d,]+) revision", loss.text):
        assert _number(at_least) <= len(missing), f"the lower bound is too high: {facts}"

    if position == len(history.load.record) - 1:
        return Outcome.NO_LOSS
    if loss.revisions is not None and loss.revisions < len(missing):
        # Only a majority that has lost the ends of its WALs cleanly can justify this.
        assert not chosen.method.chooses_data, f"the loss is too low: {facts}"
        return Outcome.TRACELESS_LOSS
    is_covered = readable_bound is not None and len(missing) <= readable_bound
    return Outcome.STATED_LOSS if is_covered or loss.seconds else Outcome.UNKNOWN_LOSS


def _differs_only_in_unverifiable_values(history: History, remains: Remains, state: State, chosen: Candidate) -> bool:
    """Return whether only the contents of values are wrong, and no WAL has their writes or the user was told which."""
    warning = "\n".join(chosen.because)
    writes = {write.state.revision: write for write in history.load.record if write.is_write}
    if state.revision not in writes:
        return False
    expected = writes[state.revision].state.keys
    repaired = {
        key: record._replace(value=expected[key].value)
        for key, record in state.keys.items()
        if key in expected
        and (not remains.has_in_wal(writes[expected[key].mod_revision]) or f" {key.decode()} (revision" in warning)
    }
    return find_in_record(history, replace(state, keys={**state.keys, **repaired})) is not None


def _bound_on_readable_writes(loss: Loss) -> int | None:
    if loss.revisions is not None:
        return loss.revisions
    if loss.text.startswith("none found"):
        return 0
    up_to = re.match(r"up to ([\d,]+) writes? in the WAL", loss.text)
    is_open_ended = ", and any write that" in loss.text
    return _number(up_to) if up_to and not is_open_ended else None


def _number(match: re.Match[str]) -> int:
    return int(match[1].replace(",", ""))


def _describe_difference(history: History, state: State) -> str:
    record = history.load.record
    expected = next((a.state for a in reversed(record) if a.state.revision <= state.revision), record[0].state)
    keys = sorted(key for key in {*state.keys, *expected.keys} if state.keys.get(key) != expected.keys.get(key))
    leases = sorted(state.leases ^ expected.leases)
    return f"at revision {state.revision} of {record[-1].state.revision}, keys {keys[:5]} and leases {leases} differ"
