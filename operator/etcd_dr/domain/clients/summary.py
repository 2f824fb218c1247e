"""Describes the consequences of a restore for clients other than Kubernetes, on the screen and in the report."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

from etcd_dr.domain.clients.impact import ClientImpact, KeyGroup, LaterChange
from etcd_dr.domain.clients.leases import BLOCKED_VALUE, LeaseState
from etcd_dr.domain.text import format_count, format_duration

MANUAL = "See `etcd-dr docs protect-other-clients`."
CHANGES_HEADING = "The restore undoes these later changes"
_MAX_PREFIXES = 3
_MAX_CHANGED_PREFIXES = 8
_STATES: Mapping[str, str] = {
    LeaseState.CHANGED_HANDS: "Changed hands",
    LeaseState.UNKNOWN: "May have expired or changed hands",
    LeaseState.ENDED: "Expired or released",
    LeaseState.DELETED: "Deleted, but not held by another client",
    LeaseState.ACQUIRED: "Acquired later",
    LeaseState.HELD: "Still held",
}
_EFFECTS: Mapping[str, str] = {
    LaterChange.MODIFIED: "reverted",
    LaterChange.CREATED: "deleted",
    LaterChange.DELETED: "recreated",
}
_EXACT = "If these changes are the mistake that you are undoing, add --exact."
_BLOCKED = (
    f"A blocked key has the value {BLOCKED_VALUE.decode()} until it expires, so that neither a former holder nor a "
    f"second holder gets it. The clients then compete for it again. {MANUAL}"
)
_DANGER = (
    "Each restored lease gets a full new lifetime, so a client that has lost a lock can act as its holder again. Before "
    f"the restore, stop the clients that must not take over, such as standby databases. {MANUAL}"
)


class SummarySection(NamedTuple):
    heading: str
    lines: list[str]
    is_dangerous: bool = False


def summary_sections(impact: ClientImpact, *, is_complete: bool = False) -> Iterator[SummarySection]:
    """Yield nothing if only Kubernetes is affected."""
    if impact.may_have_leases:
        lines = [*_leased_lines(impact, limit=None if is_complete else _MAX_PREFIXES)]
        lines += (note[:1].upper() + note[1:] for note in impact.notes)
        lines += _describe_leases(impact)
        lines += [_EXACT] if any(group.follows_newer_state for group in impact.leased) else []
        lines += [_BLOCKED] if impact.blocked else []
        lines += [_DANGER] if impact.doubtful else []
        comparison = f", compared with {impact.compared_with}" if impact.compared_with else ""
        yield SummarySection(f"Keys with a lease{comparison}", lines, is_dangerous=bool(impact.doubtful))
    if impact.changed:
        lines = [*_changed_lines(impact.changed, limit=None if is_complete else _MAX_CHANGED_PREFIXES)]
        yield SummarySection(CHANGES_HEADING, lines)


def _describe_leases(impact: ClientImpact) -> Iterator[str]:
    if impact.ended_leases and not impact.is_final:
        yield (
            f"The recovery ends {format_count(impact.ended_leases, 'lease')}. It cannot block a lock that is missing "
            "from all readable data."
        )
    if impact.wait_seconds:
        yield f"etcd stays down for at least {format_duration(impact.wait_seconds)}, until short leases have expired."


def _title(group: KeyGroup, *, is_final: bool) -> str:
    state = _STATES.get(group.state, group.state)
    if group.blocked_seconds:
        cause = "May change hands unnoticed" if group.state == LeaseState.HELD else state
        loss = ", which DISCARDS A VALUE that may be data" if group.may_be_data else ""
        return f"{cause}, and is blocked for up to {format_duration(group.blocked_seconds)}{loss}"
    if group.state == LeaseState.ACQUIRED:
        return f"{state}, and {'stays with its holder' if group.follows_newer_state else 'taken from its holder'}"
    if group.state == LeaseState.HELD:
        return "Stays with the same holder" if is_final else "Had the same holder, but may change hands unnoticed"
    if group.follows_newer_state:
        is_kept = is_final and group.state == LeaseState.CHANGED_HANDS
        return f"{state}, and {'stays with its new holder' if is_kept else 'not restored'}"
    if group.is_data:
        return f"{state}, and is restored as data because its lease is longer than an hour"
    is_lost = group.state in (LeaseState.CHANGED_HANDS, LeaseState.ENDED)
    return f"{state}, but RETURNS TO ITS FORMER HOLDER" if is_lost else f"{state}, and is restored unchanged"


def _leased_lines(impact: ClientImpact, *, limit: int | None) -> Iterator[str]:
    groups_by_title: dict[str, list[KeyGroup]] = defaultdict(list)
    for group in impact.leased:
        groups_by_title[_title(group, is_final=impact.is_final)].append(group)
    for title, members in groups_by_title.items():
        yield f"{title}: {format_groups(members, limit=limit)}"


def format_groups(groups: Sequence[KeyGroup], *, limit: int | None = _MAX_PREFIXES) -> str:
    text = ", ".join(map(_format_group, groups[:limit]))
    omitted = sum(group.count for group in groups[limit:]) if limit is not None else 0
    return f"{text} and {format_count(omitted, 'more key')}" if omitted else text


def _format_group(group: KeyGroup) -> str:
    if not group.names:  # The record is from a store that withholds them.
        return format_count(group.count, "key")
    if group.count == 1:
        return f"{group.prefix}{group.names[0]}"
    location = f" under {group.prefix}" if group.prefix else ""
    return f"{group.count} keys{location} ({_format_names(group)})"


def _format_names(group: KeyGroup) -> str:
    if not group.names:
        return "names not stored"
    return ", ".join(group.names) + ", ..." * (group.count > len(group.names))


def _changed_lines(groups: Iterable[KeyGroup], *, limit: int | None) -> Iterator[str]:
    groups_by_prefix: dict[str, list[KeyGroup]] = defaultdict(list)
    for group in groups:
        groups_by_prefix[group.prefix].append(group)
    counts = {prefix: sum(group.count for group in members) for prefix, members in groups_by_prefix.items()}
    prefixes = sorted(counts, key=lambda prefix: (-counts[prefix], prefix))
    shown = prefixes[:limit]
    for prefix in shown:
        effects = (
            f"{group.count} will be {_EFFECTS.get(group.state, group.state)} ({_format_names(group)})"
            for group in groups_by_prefix[prefix]
        )
        unnamed = "Without a prefix" if groups_by_prefix[prefix][0].names else "Changed keys"
        yield f"{prefix or unnamed}: {', '.join(effects)}"
    if omitted := sum(counts[prefix] for prefix in prefixes[len(shown) :]):
        yield f"{format_count(omitted, 'key')} under other prefixes"


def markdown_sections(impact: ClientImpact) -> Iterator[str]:
    for section in summary_sections(impact, is_complete=True):
        items = (line.replace("`", "'") for line in section.lines if line not in (_DANGER, _EXACT, _BLOCKED))
        yield f"## {section.heading}\n\n" + "\n".join(f"- `{item}`" for item in items)


def follow_up_tasks(impact: ClientImpact) -> Iterator[str]:
    if impact.blocked:
        duration = format_duration(max(group.blocked_seconds for group in impact.blocked))
        yield (
            f"These keys are blocked for up to {duration} after the start of etcd: {format_groups(impact.blocked)}. "
            f"Make sure that all their clients are running by then, so that the right one takes over. {MANUAL}"
        )
    if impact.doubtful:
        yield f"Check that these keys with a lease have the right holder: {format_groups(impact.doubtful)}. {MANUAL}"
