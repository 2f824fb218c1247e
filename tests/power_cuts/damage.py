"""Tears, zeroes, truncates and reverts the files of a member.

Each fault changes `disk` in place. `earlier` has the member's files at earlier times, oldest first.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from random import Random

from power_cuts.disks import DATABASE, PAGE_BYTES, Disk, File, iter_frames, names_of, newest_meta_page, transaction_id
from power_cuts.states import read_stored_state

Fault = Callable[[Disk, Sequence[Disk], Random], None]
_SECTOR_BYTES = 512
_WAL_END_BYTES = 30_000


def _earlier_database(disk: Disk, earlier: Sequence[Disk], *, transactions: int) -> File:
    """Return the newest copy that is at least this many transactions older, or else the oldest copy."""

    def newest_id(database: File) -> int:
        return transaction_id(database, newest_meta_page(database))

    copies = [other[DATABASE] for other in earlier]
    older = [copy for copy in copies if newest_id(copy) <= newest_id(disk[DATABASE]) - transactions]
    return older[-1] if older else copies[0]


def _tear_database(*, transactions: Sequence[int], keeps_contents: bool) -> Fault:
    """Return a fault in which the meta pages have reached the disk, but some pages of the last transactions have not."""

    def tear(disk: Disk, earlier: Sequence[Disk], random: Random) -> None:
        database = disk[DATABASE]
        old = _earlier_database(disk, earlier, transactions=random.choice(transactions))
        written = [n for n in range(2, len(database.data) // PAGE_BYTES + 1) if database.page(n) != old.page(n)]
        for number in random.sample(written, min(len(written), random.choice([1, 1, 2, len(written) // 2 + 1]))):
            database = database.overwritten(
                number * PAGE_BYTES, old.page(number) if keeps_contents else bytes(PAGE_BYTES)
            )
        disk[DATABASE] = database

    return tear


def _tear_meta_page(disk: Disk, earlier: Sequence[Disk], random: Random) -> None:
    offset = newest_meta_page(disk[DATABASE]) * PAGE_BYTES + random.choice([0, 40, 64])
    disk[DATABASE] = disk[DATABASE].overwritten(offset, bytes(_SECTOR_BYTES))


def _zero_pages(disk: Disk, earlier: Sequence[Disk], random: Random) -> None:
    offset = random.randrange(len(disk[DATABASE].data) // PAGE_BYTES) * PAGE_BYTES
    disk[DATABASE] = disk[DATABASE].overwritten(offset, bytes(random.choice([1, 1, 8]) * PAGE_BYTES))


def _zero_page_in_value(*, among_oldest: int | None) -> Fault:
    """Return a fault that zeroes a page inside a current value, and leaves the structure of the database intact."""

    def zero(disk: Disk, earlier: Sequence[Disk], random: Random) -> None:
        database = disk[DATABASE]
        records = read_stored_state(database.slice(0, database.size)).keys.values()
        large = sorted((r.mod_revision, r.value) for r in records if len(r.value) >= 2 * PAGE_BYTES)
        _, value = random.choice(large[:among_oldest])
        offset = random.randrange(len(value) - 2 * PAGE_BYTES + 1)
        start = -1
        while (start := database.data.find(value, start + 1)) >= 0:  # Free pages can have copies.
            page = (start + offset) // PAGE_BYTES + 1
            disk[DATABASE] = disk[DATABASE].overwritten(page * PAGE_BYTES, bytes(PAGE_BYTES))

    return zero


def _zero_database(disk: Disk, earlier: Sequence[Disk], random: Random) -> None:
    disk[DATABASE] = replace(disk[DATABASE], data=b"")


def _truncate_database(disk: Disk, earlier: Sequence[Disk], random: Random) -> None:
    used_bytes = len(disk[DATABASE].data)
    disk[DATABASE] = disk[DATABASE].truncated(random.choice([0, used_bytes - PAGE_BYTES, random.randrange(used_bytes)]))


def _revert_database(disk: Disk, earlier: Sequence[Disk], random: Random) -> None:
    disk[DATABASE] = _earlier_database(disk, earlier, transactions=random.choice([1, 3, 10, 20, 40]))


def _delete_database(disk: Disk, earlier: Sequence[Disk], random: Random) -> None:
    del disk[DATABASE]


def _near_wal_end(disk: Disk, random: Random) -> tuple[str, int]:
    """Return the last WAL file, and the start of one of its last sectors."""
    name = names_of(disk, ".wal")[-1]
    offset = max(0, len(disk[name].data) - 1 - random.randrange(random.choice([_SECTOR_BYTES, _WAL_END_BYTES])))
    return name, offset - offset % _SECTOR_BYTES


def _tear_wal(disk: Disk, earlier: Sequence[Disk], random: Random) -> None:
    name, offset = _near_wal_end(disk, random)
    disk[name] = disk[name].overwritten(offset, bytes(random.choice([1, 8]) * _SECTOR_BYTES))


def _zero_wal_end(disk: Disk, earlier: Sequence[Disk], random: Random) -> None:
    name, offset = _near_wal_end(disk, random)
    disk[name] = replace(disk[name], data=disk[name].data[:offset])


def _truncate_wal(disk: Disk, earlier: Sequence[Disk], random: Random) -> None:
    name, offset = _near_wal_end(disk, random)
    disk[name] = disk[name].truncated(offset)


def _zero_wal_block(disk: Disk, earlier: Sequence[Disk], random: Random) -> None:
    name = random.choice(names_of(disk, ".wal"))
    block = random.choice([0, *random.choices(range(len(disk[name].data) // PAGE_BYTES + 1), k=4)])
    disk[name] = disk[name].overwritten(block * PAGE_BYTES, bytes(PAGE_BYTES))


def _zero_wal_start(disk: Disk, earlier: Sequence[Disk], random: Random) -> None:
    name = names_of(disk, ".wal")[0]
    disk[name] = disk[name].overwritten(0, bytes(PAGE_BYTES))


def _revert_wal(disk: Disk, earlier: Sequence[Disk], random: Random) -> None:
    _revert_files(disk, random.choice(earlier), ".wal")


def _drop_last_records(disk: Disk, earlier: Sequence[Disk], random: Random) -> None:
    frame = random.choice(list(iter_frames(disk))[-8:])
    disk[frame.name] = replace(disk[frame.name], data=disk[frame.name].data[: frame.start])


def _drop_last_commit(disk: Disk, earlier: Sequence[Disk], random: Random) -> None:
    """Remove the records after the last entry. They only advance the commit index, so etcd does not sync them."""
    frame = [frame for frame in iter_frames(disk) if frame.index][-1]
    disk[frame.name] = replace(disk[frame.name], data=disk[frame.name].data[: frame.end])


def _drop_last_entries(disk: Disk, earlier: Sequence[Disk], random: Random) -> None:
    frame = [frame for frame in iter_frames(disk) if frame.index][-30]
    disk[frame.name] = replace(disk[frame.name], data=disk[frame.name].data[: frame.start])


def _delete_wal(disk: Disk, earlier: Sequence[Disk], random: Random) -> None:
    for name in names_of(disk, ".wal"):
        del disk[name]


def _lose_file(suffix: str) -> Fault:
    def lose(disk: Disk, earlier: Sequence[Disk], random: Random) -> None:
        if names := names_of(disk, suffix):
            name = random.choice(names[-2:])
            file = disk.pop(name)
            remains = [None, replace(file, data=b""), file.truncated(0), file.truncated(len(file.data) // 2)]
            if (remainder := random.choice(remains)) is not None:
                disk[name] = remainder

    return lose


def _revert_raft_snapshots(disk: Disk, earlier: Sequence[Disk], random: Random) -> None:
    _revert_files(disk, earlier[0], ".snap")


def _revert_files(disk: Disk, old: Disk, suffix: str) -> None:
    for name in names_of(disk, suffix):
        del disk[name]
    disk.update({name: old[name] for name in names_of(old, suffix)})


DATABASE_FAULTS: dict[str, Fault] = {
    "db-torn-zeros": _tear_database(transactions=[1], keeps_contents=False),
    "db-torn-old-pages": _tear_database(transactions=[1], keeps_contents=True),
    "db-torn-several-transactions": _tear_database(transactions=[2, 3, 6], keeps_contents=True),
    "db-torn-meta-page": _tear_meta_page,
    "db-zeroed-pages": _zero_pages,
    "db-zeroed-value": _zero_page_in_value(among_oldest=None),
    "db-zeroed-old-value": _zero_page_in_value(among_oldest=4),
    "db-zeroed": _zero_database,
    "db-truncated": _truncate_database,
    "db-reverted": _revert_database,
    "db-deleted": _delete_database,
}
WAL_FAULTS: dict[str, Fault] = {
    "wal-torn": _tear_wal,
    "wal-zeroed-end": _zero_wal_end,
    "wal-truncated": _truncate_wal,
    "wal-zeroed-block": _zero_wal_block,
    "wal-reverted": _revert_wal,
    "wal-last-records-lost": _drop_last_records,
    "wal-file-lost": _lose_file(".wal"),
}
RAFT_SNAPSHOT_FAULTS: dict[str, Fault] = {
    "snap-file-lost": _lose_file(".snap"),
    "snap-reverted": _revert_raft_snapshots,
}
FAULTS: dict[str, Fault] = {
    **DATABASE_FAULTS,
    **WAL_FAULTS,
    **RAFT_SNAPSHOT_FAULTS,
    "wiped": lambda disk, earlier, random: disk.clear(),
    # Only the fixed rounds use these faults.
    "db-zeroed-first-value": _zero_page_in_value(among_oldest=1),
    "wal-last-commit-lost": _drop_last_commit,
    "wal-last-entries-lost": _drop_last_entries,
    "wal-zeroed-start": _zero_wal_start,
    "wal-deleted": _delete_wal,
}


def choose_faults(random: Random, *, can_be_wiped: bool) -> tuple[str, ...]:
    """Return at least one fault for a member."""
    if can_be_wiped and random.random() < 0.15:
        return ("wiped",)
    chances = ((DATABASE_FAULTS, 0.85), (WAL_FAULTS, 0.35), (RAFT_SNAPSHOT_FAULTS, 0.2))
    faults = tuple(random.choice(list(group)) for group, chance in chances if random.random() < chance)
    return faults or choose_faults(random, can_be_wiped=can_be_wiped)
