"""Copies and damages the data directory of a member."""

from __future__ import annotations

import os
import re
import shutil
import signal
import subprocess
from pathlib import Path
from random import Random

from robustness.cluster import Member
from robustness.database import read_used_part, root_page_offset
from robustness.ledger import HEAD_KEY
from robustness.transcript import HarnessError


def save_disk(member: Member) -> None:
    """Copy the data directory of a running member, as a snapshot of its volume would."""
    shutil.rmtree(_saved_disk(member), ignore_errors=True)
    member.send_signal(signal.SIGSTOP)
    subprocess.run(["cp", "-a", "--sparse=always", member.data_dir, _saved_disk(member)], check=True)
    member.send_signal(signal.SIGCONT)


def _saved_disk(member: Member) -> Path:
    return member.directory.parent.with_name(f"saved-disk-{member.name}")


def _overwrite(path: Path, offset: int, content: bytes) -> None:
    with path.open("r+b") as file:
        file.seek(offset)
        file.write(content)


def _wipe(member: Member, random: Random) -> None:
    # The directories that earlier recoveries moved aside are on the same disk.
    for path in member.directory.glob("data*"):
        shutil.rmtree(path) if path.is_dir() else path.unlink()


def _unmount(member: Member, random: Random) -> None:
    member.data_dir.rename(_saved_disk(member))


def mount(member: Member) -> None:
    """Undo the fault `unmount`."""
    _saved_disk(member).rename(member.data_dir)


def _roll_back(member: Member, random: Random) -> None:
    shutil.rmtree(member.data_dir)
    _saved_disk(member).rename(member.data_dir)


def _flip_value(member: Member, random: Random) -> None:
    contents = member.read_disk()
    if contents is None:
        raise HarnessError(f"cannot read the database of {member.name}")
    values = sorted(value for key, value in contents.data.items() if key != HEAD_KEY)
    value = values[int(random.random() * len(values))]
    for match in re.finditer(re.escape(value), read_used_part(member.database)):  # Free pages contain old copies.
        _overwrite(member.database, match.end() - 1, b"y")


def _damage_database(member: Member, random: Random) -> None:
    _overwrite(member.database, root_page_offset(read_used_part(member.database)), b"\xff" * 64)


def _truncate_database(member: Member, random: Random) -> None:
    os.truncate(member.database, random.choice([0, 100, 8192, 12288]))


def _choose_wal_offset(member: Member, random: Random) -> int:
    offsets = [match.end() for match in re.finditer(rb"value-\d+-", read_used_part(member.wal_files[-1]))]
    return offsets[int(random.random() * len(offsets))]


def _damage_wal(member: Member, random: Random) -> None:
    _overwrite(member.wal_files[-1], _choose_wal_offset(member, random), b"y")


def _truncate_wal(member: Member, random: Random) -> None:
    os.truncate(member.wal_files[-1], _choose_wal_offset(member, random))


DISK_FAULTS = {
    "wipe": _wipe,
    "destroy": _wipe,
    "unmount": _unmount,
    "roll-back": _roll_back,
    "flip-value": _flip_value,
    "damage-database": _damage_database,
    "truncate-database": _truncate_database,
    "damage-wal": _damage_wal,
    "truncate-wal": _truncate_wal,
}
