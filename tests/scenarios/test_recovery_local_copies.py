"""The end of a recovery lists the unencrypted copies of etcd's data on this machine."""

from __future__ import annotations

import io
from pathlib import Path

from builders.recovery import RecoveryHarness
from etcd_dr.adapters.local_copies import find_local_copies
from etcd_dr.cli.output import Screen, draw
from etcd_dr.cli.recovery.result_pages import local_copies_page


def test_recovery_that_leaves_no_copy_lists_nothing(recovery: RecoveryHarness, tmp_path: Path) -> None:
    recovery.run()

    copies = find_local_copies(tmp_path / "state" / "recoveries")

    assert list(local_copies_page(copies)) == []


def test_one_command_is_printed_for_the_copies_of_all_recoveries(tmp_path: Path) -> None:
    recoveries = tmp_path / "state with spaces"
    files = {"r1/work/copies/cp1/snap/db": 30, "r1/work/copies/cp1/wal/0.wal": 12, "r2/work/source/snapshot.db": 7}
    for name, size_bytes in {**files, "r1/report.md": 5}.items():
        (recoveries / name).parent.mkdir(parents=True, exist_ok=True)
        (recoveries / name).write_bytes(bytes(size_bytes))
    copies = find_local_copies(recoveries)
    draw(Screen(output := io.StringIO(), columns=40), local_copies_page(copies))

    assert [(copy.recovery_id, copy.size_bytes) for copy in copies] == [("r1", 42), ("r2", 7)]
    assert output.getvalue().startswith("Unencrypted")
    assert [line for line in output.getvalue().splitlines() if line.startswith(" ")] == ["  etcd-dr recover clean"]
