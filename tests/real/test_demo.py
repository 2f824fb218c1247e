"""`etcd-dr demo`: the whole story, and nothing left behind however it ends."""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Iterator
from pathlib import Path
from subprocess import PIPE

import psutil
import pytest

from real.kubeadm.machines import wait_for
from real.peers.local_cluster import EtcdBinaries


@pytest.fixture
def demo(etcd_binaries: EtcdBinaries, tmp_path: Path) -> Iterator[psutil.Popen]:
    command = [sys.executable, "-m", "etcd_dr.cli", "demo", "--etcd-dir", etcd_binaries.etcd.parent]
    with psutil.Popen(command, env={**os.environ, "TMPDIR": str(tmp_path)}, stdout=PIPE, stderr=PIPE, text=True) as run:
        yield run
        if run.poll() is None:
            run.kill()


def test_demo_tells_the_whole_story_in_80_columns(demo: psutil.Popen, tmp_path: Path) -> None:
    out, errors = demo.communicate()

    before = ("quorum held (3 of 3", "consistent", "passed", "failed", "held-without-tolerance", "lost for good")
    recovery = ("<- recommended", "as predicted from the file", "recovery time", "from before that change")
    after = ("changed a second before the disaster", "from the store to a serving etcd", "as promised")
    assert (demo.returncode, errors, list(tmp_path.iterdir())) == (0, "", []), out
    assert [words for words in (*before, *recovery, *after) if words not in out] == []
    assert max(map(len, out.splitlines())) <= 80
    assert "\x1b" not in out


@pytest.mark.parametrize("number", [signal.SIGINT, pytest.param(signal.SIGTERM, marks=pytest.mark.matrix)])
def test_stopped_demo_leaves_neither_members_nor_files(demo: psutil.Popen, tmp_path: Path, number: int) -> None:
    def members() -> list[psutil.Process]:
        found = psutil.process_iter(["cmdline"])
        return [each for each in found if f"--data-dir={tmp_path}" in " ".join(each.info["cmdline"] or ())]

    wait_for("three members", lambda: len(members()) == 3, seconds=120, every=0.05)
    demo.send_signal(number)
    out, errors = demo.communicate()

    assert (demo.returncode, "Traceback" in errors, "as promised" in out) == (130, False, False), errors
    assert "processes and files are gone" in errors
    assert (members(), list(tmp_path.iterdir())) == ([], [])
