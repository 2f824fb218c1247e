"""Reports a damaged source of the `keys` and `objects` commands, and protects live data from its gaps."""

from __future__ import annotations

from collections.abc import Sequence

from etcd_dr.cli.invocation import Invocation
from etcd_dr.domain.keys.damage import DatabaseDamage
from etcd_dr.domain.text import escape_unprintable
from etcd_dr.errors import KeyNotFound, SnapshotNotFound, UsageError


def report_damage(invocation: Invocation, name: str, damage: DatabaseDamage) -> None:
    """Warn about the damage, and add it to the command's result and to any "not found" error."""
    from etcd_dr.documents.key_inspection import DamagedSourceDocument  # Slow to import.

    invocation.warn_about_selection(escape_unprintable(f"{name}: {damage}"))
    invocation.add_damaged_source(name, DamagedSourceDocument.of(name, damage))

    def qualify_error(_type: object, error: BaseException | None, _traceback: object) -> None:
        if isinstance(error, KeyNotFound | SnapshotNotFound) and "lost_revisions" not in error.context:
            error.message = qualify_absence(error.message, damage)
            lost = ", ".join(map(str, damage.lost))
            error.context = {**error.context, "unreadable_pages": damage.page_count, "lost_revisions": lost}

    if damage.lost:
        invocation.cleanup.push(qualify_error)


def qualify_absence(message: str, damage: DatabaseDamage | None) -> str:
    """Add to a "not found" message that the data may be in the unreadable part of the source."""
    if damage is None or not damage.lost:
        return message
    return f"{message}; the source is damaged, so the data may exist in the unreadable {damage.format_lost()}"


def reject_outdated_overwrites(names: Sequence[str]) -> None:
    """Raise UsageError if a plan overwrites these keys or objects, whose newer versions the source may have lost."""
    if names:
        others = f" and {len(names) - 1} more" if len(names) > 1 else ""
        raise UsageError(
            escape_unprintable(
                f"cannot overwrite {names[0]}{others}, because the damaged source may have lost a newer version"
            ),
            subject="--overwrite",
            next_step="Nothing was changed. Omit --overwrite to restore only the missing data. To overwrite a key or "
            "an object anyway, specify it by name.",
        )
