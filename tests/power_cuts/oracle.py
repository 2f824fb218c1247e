"""Compares a recovered state and the stated loss with the record of a history and with the damaged files."""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass, replace
from enum import StrEnum

from etcd_dr.domain.recovery.candidate import Candidate
from etcd_dr.domain.recovery.data_loss.losses import Loss
from power_cuts.histories import History
from power_cuts.load import Acknowledgment
from power_cuts.remains import Remains
from power_cuts.states import KeyValue, State


class Outcome(StrEnum):
    NO_LOSS = "no loss"
    STATED_LOSS = "stated loss"
    UNKNOWN_LOSS = "unknown loss"
    TRACELESS_LOSS = "loss without a trace on any disk"
    WRONG_VALUE = "wrong value"
    NO_METHOD = "no method available"


@dataclass(frozen=True)
class Match:
    """A state equals the one at a position in the record, except for the contents of the values of `wrong_keys`."""

    position: int
    wrong_keys: tuple[bytes, ...] = ()


NOTHING = Match(0)
"""What a refusal keeps."""


def match_state(history: History, state: State) -> Match | None:
    """Return None if the cluster never had the state, whatever the contents of its values."""
    expected = next((a.state.keys for a in history.load.record if a.state.revision == state.revision), {})
    repaired = {
        key: stored._replace(value=expected[key].value)
        for key, stored in state.keys.items()
        if key in expected and stored.value != expected[key].value
    }
    position = history.load.find(replace(state, keys={**state.keys, **repaired}))
    return None if position is None else Match(position, tuple(repaired))


def require_real_state(history: History, state: State) -> Match:
    match = match_state(history, state)
    assert match is not None, f"the cluster never had this state: {_describe_difference(history, state)}"
    return match


def find_readable_loss(history: History, remains: Remains, kept: Match, *, notice: str) -> str:
    """Describe a write that the result lacks although it was still readable, or return an empty string.

    If only the members' databases have a value and they disagree, it is enough that `notice` names the key.
    """
    record = history.load.record
    for key in kept.wrong_keys:
        stored = record[kept.position].state.keys[key]
        if _has_value_in_wal(history, remains, stored):
            return f"the value of {key.decode()} is wrong, but a WAL has the right one"
        holders = [b.member for b in remains.bases if b.member and record[b.position].state.keys.get(key) == stored]
        if holders and f" {key.decode()} (revision" not in notice:
            return f"the value of {key.decode()} is wrong, but the database of {holders[0]} has the right one"
    readable = remains.last_readable_position(record)
    if readable > kept.position:
        return f"the files reach request {readable} of {len(record) - 1}, but the result only {kept.position}"
    return ""


def has_lost_traces(history: History, remains: Remains, kept: Match) -> bool:
    """Return whether any file has a lost write, even if it follows a gap or cannot be shown to be committed."""
    record = history.load.record
    right = record[kept.position].state.keys
    copies = [record[base.position].state.keys for base in remains.bases]
    for key in kept.wrong_keys:
        if _has_value_in_wal(history, remains, right[key]) or any(copy.get(key) == right[key] for copy in copies):
            return True
    return any(_has_trace(remains, write) for write in _missing_writes(history, kept))


def check_conversion(history: History, remains: Remains, kept: Match, warnings: Sequence[str]) -> Outcome:
    """Assert that a conversion warns if it lacks a write of which the files have a trace."""
    missing = _missing_writes(history, kept)
    assert warnings or not any(_has_trace(remains, write) for write in missing), "writes are missing without a warning"
    if kept.wrong_keys:
        return Outcome.WRONG_VALUE
    if kept.position == len(history.load.record) - 1:
        return Outcome.NO_LOSS
    return Outcome.UNKNOWN_LOSS if warnings else Outcome.TRACELESS_LOSS


def check_stated_loss(history: History, remains: Remains, kept: Match, chosen: Candidate) -> Outcome:
    """Assert that the stated loss is not too low."""
    loss = chosen.loss
    missing = _missing_writes(history, kept)
    readable = [write for write in missing if _has_trace(remains, write)]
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

    if kept.wrong_keys:
        return Outcome.WRONG_VALUE
    if kept.position == len(history.load.record) - 1:
        return Outcome.NO_LOSS
    if loss.revisions is not None and loss.revisions < len(missing):
        # Only a majority that has lost the ends of its WALs cleanly can justify this.
        assert not chosen.method.chooses_data, f"the loss is too low: {facts}"
        return Outcome.TRACELESS_LOSS
    is_covered = readable_bound is not None and len(missing) <= readable_bound
    return Outcome.STATED_LOSS if is_covered or loss.seconds else Outcome.UNKNOWN_LOSS


def _missing_writes(history: History, kept: Match) -> list[Acknowledgment]:
    return [later for later in history.load.record[kept.position + 1 :] if later.is_write]


def _has_value_in_wal(history: History, remains: Remains, stored: KeyValue) -> bool:
    write = next(a for a in history.load.record if a.state.revision == stored.mod_revision)
    return write.has_values and remains.has_in_wal(write)


def _has_trace(remains: Remains, write: Acknowledgment) -> bool:
    return remains.has_in_wal(write) or write.state.revision <= remains.stored_revision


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
