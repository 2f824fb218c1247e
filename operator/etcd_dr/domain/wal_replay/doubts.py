"""Describes the ways in which a member's recovered data may be wrong, if the files allow two explanations."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.domain.keys.ranges import escape_bytes
from etcd_dr.domain.text import format_count
from etcd_dr.domain.wal_replay.screening import Screening
from etcd_dr.hints import hint

_MAX_LISTED_KEYS = 10
_CHECK_KEYS = "The database is used as it is. After the recovery, check these keys, and write them again if necessary."


def describe_unproven_damage(screening: Screening) -> Iterator[str]:
    if screening.suspects:
        values = _join([f"{escape_bytes(value.key)} (revision {value.revision})" for value in screening.suspects])
        yield hint(
            f"the WAL has only other values for {values}. Either the database is damaged, or those requests failed "
            "and the value was written before the WAL starts",
            _CHECK_KEYS,
        )
    if screening.lost_keys:
        yield hint(
            f"the database lacks {_join(list(map(escape_bytes, screening.lost_keys)))}, which the WAL writes and never "
            "deletes. Either the database is damaged, or etcd rejected those requests",
            _CHECK_KEYS,
        )


def describe_version_risk(count: int, lost_count: int, *, member: EtcdVersion | None, replay: EtcdVersion) -> str:
    """Describe `count` replayed writes that depend on the version, of which up to `lost_count` had no effect."""
    effects = []
    if lost_count:
        effects.append(f"lack up to {format_count(lost_count, 'write')} that the member accepted")
    if member is None or member > replay:
        effects.append(f"include up to {format_count(count, 'write')} that the member denied")
    if not effects:
        return ""
    advice = ""
    if member == replay:
        origin = "may have run another version before its last start"
    elif member is None:
        origin = "ran an unknown patch version"
        advice = "For an exact result, use a machine that has only the member's version of etcd."
    else:
        origin = f"ran {member}"
        advice = f"For an exact result, add the directory of etcd {member} to PATH, and run the command again."
    return hint(
        f"the result may {', or '.join(effects)}: etcd {replay} replayed the WAL, the member {origin}, and patch "
        "versions check different permissions in the transactions of users other than root",
        advice,
    )


def _join(names: Sequence[str]) -> str:
    omitted = len(names) - _MAX_LISTED_KEYS
    return ", ".join(names[:_MAX_LISTED_KEYS]) + (f" and {omitted:,} more" if omitted > 0 else "")
