"""`snapshot status` of a plain file needs neither configuration nor store, and answers as any other way does."""

from __future__ import annotations

import gzip
import os
import subprocess
import sys
from pathlib import Path

import pytest

from etcd_dr.cli.snapshots import status
from fakes.bolt_file import BoltFile, Shape
from fakes.etcd_history import EtcdHistory
from rows import rows
from scenarios.command_line import CommandLine


def sealed() -> bytes:
    history = EtcdHistory()
    for number in range(300):
        history.put(b"/key/%d" % (number % 70), bytes(number % 40))
    return BoltFile(history.buckets(), Shape(page_size=1024)).sealed()


SEALED = sealed()
FILES = {"a snapshot": SEALED, "no trailer": SEALED[:-32], "damaged": SEALED[:3072] + bytes(2048) + SEALED[5120:]}


@pytest.mark.parametrize("form", ["table", "json", "yaml"])
@rows("body", FILES)
def test_answer_is_that_of_the_whole_way(tmp_path: Path, form: str, body: bytes) -> None:
    """Any other option may change what is read, so it has all of it loaded."""
    (tmp_path / "file.db").write_bytes(body)
    cli, words = CommandLine(tmp_path), ("snapshot", "status", tmp_path / "file.db", "-o", form)

    quick, whole = cli(*words), cli(*words, "--log-level", "error")

    assert (quick.status, quick.out) == (whole.status, whole.out)
    assert quick.out


def test_other_files_go_the_whole_way(tmp_path: Path) -> None:
    """A wrapped file, a missing one, and what is no file or no database: there it is said what is wrong."""
    (tmp_path / "wrapped").write_bytes(gzip.compress(sealed()))
    (tmp_path / "text").write_text("not a database")
    (tmp_path / "cut").write_bytes(sealed()[:-5])
    (tmp_path / "empty").touch()
    os.mkfifo(tmp_path / "pipe")

    for name in ("wrapped", "text", "cut", "empty", "pipe", "missing", "."):
        assert status._examine_plain(tmp_path / name) is None


def test_nothing_heavy_is_loaded(tmp_path: Path) -> None:
    """Neither what reads a configuration, nor the network's libraries; and no numpy before workers are forked."""
    file = tmp_path / "file.db"
    file.write_bytes(sealed())
    code = (
        "import sys\n"
        "from etcd_dr.cli.snapshots import status\n"
        "from pathlib import Path\n"
        f"assert status.plain_database(Path({str(file)!r}))\n"
        "assert 'numpy' not in sys.modules, 'no worker could be forked any more'\n"
        "from etcd_dr.cli import main\n"
        f"sys.argv = ['etcd-dr', 'snapshot', 'status', {str(file)!r}, '-o', 'json']\n"
        "try:\n    main()\n"
        "except SystemExit as end:\n    assert end.code == 0\n"
        "print(*{name.partition('.')[0] for name in sys.modules}, file=sys.stderr)\n"
    )

    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, timeout=60, check=True)

    assert not {"pydantic", "rich", "yaml", "boto3", "grpc"} & set(done.stderr.split())
