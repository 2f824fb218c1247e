"""Decide which members have the correct data if their databases differ.

etcd's database has no checksums for values, so a changed value on one member is revealed only by another copy. Members
of one history store the same record at each revision. If they do not, these sources show which version is correct:

- a snapshot that another member has verified, and the change log, which have the record itself;
- the members' WALs, whose checksummed requests have the key and the value;
- a majority of the members, if no other source has the record.

A record is undecided if the sources contradict each other.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field

from etcd_dr.domain.database import KeyVersion, parse_record_key
from etcd_dr.domain.keys.ranges import escape_bytes
from etcd_dr.domain.recovery.assessment import DataComparison, MemberAssessment, MemberVerdict
from etcd_dr.domain.recovery.record_samples import record_revision
from etcd_dr.domain.text import format_count
from etcd_dr.hints import ShellCommand, hint

_MAX_LISTED_KEYS = 10

LoggedPut = tuple[bytes, int]
"""A key, and the Python `hash` of a value that a WAL entry writes to it."""


@dataclass(frozen=True, slots=True)
class RecordDifference:
    """Maps each member's name to its record at a revision key, or to None if the record is missing."""

    position: bytes
    records: Mapping[str, bytes | None] = field(repr=False)  # Records can contain secrets.

    @property
    def label(self) -> str:
        keys = dict.fromkeys(escape_bytes(parse_record_key(record)) for record in self.records.values() if record)
        return f"{' or '.join(keys)} (revision {record_revision(self.position)})"

    @property
    def puts(self) -> dict[bytes, LoggedPut]:
        """The request that would have written each version. It is empty unless all members have the record."""
        if None in self.records.values():
            return {}
        versions = {record: KeyVersion.parse(record) for record in self.records.values() if record}
        return {record: (version.key, hash(version.value)) for record, version in versions.items()}


@dataclass(frozen=True, slots=True)
class RecordEvidence:
    """Other copies of the records that differ. `stored` maps the name of a source to its records by revision key."""

    stored: Mapping[str, Mapping[bytes, bytes]] = field(default_factory=dict, repr=False)
    logged_puts: Collection[LoggedPut] = field(default=(), repr=False)


def judge_differences(
    members: Sequence[MemberAssessment],
    differences: Sequence[RecordDifference],
    evidence: RecordEvidence,
    *,
    is_complete: bool = True,
) -> DataComparison:
    """Return which members are damaged. `is_complete` is false if there are more differences than those listed."""
    if not differences:
        return DataComparison()
    damage: dict[str, str] = {}
    is_decided = is_complete
    for difference in differences:
        confirmed = _confirmed_versions(difference, evidence)
        if len(confirmed) != 1:
            is_decided = False
            continue
        [(correct, source)] = confirmed.items()
        for name in (name for name, record in difference.records.items() if record != correct):
            damage.setdefault(name, f"its copy of key {difference.label} is wrong according to {source}")

    intact = [member for member in members if member.name not in damage]
    if not is_decided or not intact:
        summary = f"the data on {_names(members)} differs, and nothing shows which member is correct"
        return DataComparison(conflict=_describe_conflict(summary, members, differences, damage), members=_set(members))
    newest_intact = max(member.revision or 0 for member in intact)
    # A member of a quorum is ahead only until the others have applied the same entries.
    without_quorum = (member for member in members if member.verdict is not MemberVerdict.HEALTHY)
    ahead = [member for member in without_quorum if member.name in damage and (member.revision or 0) > newest_intact]
    if ahead:
        summary = f"the data on {_names(ahead)} is damaged, but has writes that are missing on {_names(intact)}"
        return DataComparison(conflict=_describe_conflict(summary, members, differences, damage), members=_set(members))
    return DataComparison(damaged=damage, members=_set(members))


def _confirmed_versions(difference: RecordDifference, evidence: RecordEvidence) -> dict[bytes | None, str]:
    """Return the versions of a record that any source confirms, with the name of one such source."""
    confirmed: dict[bytes | None, str] = {}
    for source, records in evidence.stored.items():
        record = records.get(difference.position)
        if record is not None and record in difference.records.values():
            confirmed.setdefault(record, source)
    logged = [record for record, put in difference.puts.items() if put in evidence.logged_puts]
    if len(logged) == 1:  # Otherwise, the versions differ only in their metadata, or both values were written once.
        confirmed.setdefault(logged[0], "the WAL")
    [(common, votes)] = Counter(difference.records.values()).most_common(1)
    if not confirmed and 2 * votes > len(difference.records):
        confirmed[common] = "most of the members"
    return confirmed


def _describe_conflict(
    summary: str,
    members: Sequence[MemberAssessment],
    differences: Sequence[RecordDifference],
    damage: Mapping[str, str],
) -> str:
    labels = [difference.label for difference in differences[:_MAX_LISTED_KEYS]]
    if (more := len(differences) - len(labels)) > 0:
        labels.append(f"at least {format_count(more, 'more record')}")
    return hint(
        summary,
        f"These keys differ: {', '.join(labels)}.",
        *(f"The data on {name} is damaged: {reason}." for name, reason in damage.items()),
        *_rebuild_hints(members),
    )


def _rebuild_hints(members: Sequence[MemberAssessment]) -> Iterator[str]:
    for member in members:
        yield hint(
            f"To keep the data on {member.name} (revision {member.revision}) and check these keys afterward, run:",
            ShellCommand(f"etcd-dr recover run --method rebuild --member {member.name}"),
        )


def _names(members: Sequence[MemberAssessment]) -> str:
    return ", ".join(member.name for member in members)


def _set(members: Sequence[MemberAssessment]) -> frozenset[str]:
    return frozenset(member.name for member in members)
