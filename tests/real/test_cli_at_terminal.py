"""The command as a process: at a real terminal, with pagers, with streams that are closed, and as the demo.

Each key is typed after the prompt that reads it, so that nothing depends on how fast a program is.
"""

from __future__ import annotations

import json
import os
import re
import signal
import subprocess
import sys
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path
from subprocess import PIPE
from typing import Any

import pexpect
import psutil
import pytest

from fakes.loopback import closed_port
from real.kubeadm.machines import wait_for
from real.peers.local_cluster import EtcdBinaries

PROGRAM = str(Path(sys.executable).with_name("etcd-dr"))
Spawn = Callable[..., "pexpect.spawn[str]"]


@pytest.fixture
def spawn(tmp_path: Path) -> Iterator[Spawn]:
    """Run the command at a terminal of so many lines; `variables` are added to the environment."""
    children: list[pexpect.spawn[str]] = []

    def begin(*words: str, lines: int = 24, **variables: str) -> pexpect.spawn[str]:
        mine = {name: value for name, value in os.environ.items() if name not in ("PAGER", "LESS", "COLUMNS", "LINES")}
        environment: Any = {**mine, "TERM": "xterm", **variables}
        terminal = {"encoding": "utf-8", "dimensions": (lines, 80), "timeout": 120}
        children.append(pexpect.spawn(PROGRAM, list(words), cwd=tmp_path, env=environment, **terminal))
        return children[-1]

    yield begin
    for child in children:
        child.close(force=True)


def ended(child: pexpect.spawn[str]) -> tuple[int | None, str]:
    """Return the exit status and what was said since the last expectation."""
    child.expect(pexpect.EOF)
    return child.wait(), child.before or ""


@pytest.fixture
def refusing(tmp_path: Path) -> Iterator[str]:
    """Configure one cluster whose only member refuses connections: its port is held, and nobody listens there."""
    with closed_port() as port:
        endpoint, anywhere = f"http://127.0.0.1:{port}", {"listen": "127.0.0.1:0"}
        cluster = {"name": "prod", "store": "main", "etcd": {"endpoints": [endpoint]}, "schedule": {"cron": "@hourly"}}
        config = {"clusters": [cluster], "stores": [{"name": "main", "directory": {"path": str(tmp_path)}}]}
        config |= {"encryption": {"enabled": False}, "operator": anywhere, "page": {"enabled": True, **anywhere}}
        (tmp_path / "etcd-dr.yaml").write_text(json.dumps(config))
        yield endpoint


@pytest.mark.quick
def test_operator_introduces_itself_to_a_person(spawn: Spawn, refusing: str) -> None:
    """What it protects, when it runs next, where to look and how to stop it; then log lines as text."""
    child = spawn("operator", TERM="dumb")

    child.expect("etcd-dr is managing 1 cluster")
    child.expect(r"CLUSTER +STORE +SNAPSHOTS +NEXT RUN")
    child.expect(r"prod +main +0 \* \* \* \* \(UTC\) +\d{4}-\d\d-\d\dT\d\d:\d\d:\d\dZ")
    child.expect(r"metrics +(http://127\.0\.0\.1:\d+/metrics)")
    metrics = child.match.group(1)  # type: ignore[union-attr]  # it was just found
    child.expect(r"status page +http://127\.0\.0\.1:[1-9]\d*/")
    child.expect("Ctrl-C")
    child.expect(r"Z info +operator\.started clusters=1")
    with urllib.request.urlopen(metrics, timeout=30) as response:
        assert b"etcd_dr_build_info" in response.read()
    child.sendintr()

    status, said = ended(child)
    assert (status, "operator.stopped" in said, '{"' in said) == (0, True, False)


def test_operator_that_was_told_its_format_keeps_to_it(spawn: Spawn, refusing: str) -> None:
    """A terminal may belong to a log collector (`tty: true` in a pod)."""
    child = spawn("operator", ETCD_DR_LOG__FORMAT="json")

    child.expect("operator.started")
    begun = child.before or ""
    child.sendintr()

    assert "NEXT RUN" not in begun
    assert begun.startswith('{"timestamp"')
    assert ended(child)[0] == 0


def test_question_that_is_left_unanswered_ends_its_line(spawn: Spawn, refusing: str) -> None:
    """Ctrl-D instead of a password; what happened stands on a line of its own."""
    child = spawn("--endpoints", refusing, "--user", "root", "members")
    child.expect_exact("Password for etcd user root: ")
    child.sendeof()

    status, said = ended(child)

    assert status == 130
    assert said.startswith("\r\nerror: reached end of input while waiting for an answer")


@pytest.mark.parametrize(
    ("terminal", "shown"),
    [
        pytest.param({"PAGER": "sed 's/^/paged: /'"}, r"(paged: .*\n){100,}", id="the user's, as a shell reads it"),
        pytest.param({"PAGER": "head -n 3"}, r"(.*\n){3}", id="one that is left early"),
        pytest.param({"PAGER": ""}, r"(.*\n){100,}", id="an empty name"),
        pytest.param({"PAGER": "no-such-pager"}, r"(.*\n){100,}", id="one that is not there"),
        pytest.param({"lines": 2000}, r"(.*\n){100,}.*", id="less, which only prints what fits"),
    ],
)
def test_page_is_shown_through(spawn: Spawn, terminal: dict[str, Any], shown: str) -> None:
    status, said = ended(spawn("docs", "recovery", **terminal))

    assert (status, bool(re.fullmatch(shown, said)), "Traceback" in said) == (0, True, False)


def test_long_page_waits_in_less(spawn: Spawn) -> None:
    child = spawn("docs", "recovery")

    child.expect(r"[\r\n]:")
    child.send("q")

    assert ended(child)[0] == 0


@pytest.mark.quick
def test_pager_keeps_the_terminal_at_ctrl_c(spawn: Spawn) -> None:
    """It ends a search in less; a command that ended instead would leave two programs at one terminal."""
    pager = "trap '' INT; cat >/dev/null; echo ready; read key </dev/tty; echo got $key"
    child = spawn("docs", "recovery", PAGER=pager)
    child.expect("ready")

    child.sendintr()
    child.sendline("q")

    status, said = ended(child)
    assert (status, said.split()[-2:]) == (0, ["got", "q"])


def shell(line: str, directory: Path, **options: Any) -> subprocess.CompletedProcess[str]:
    options = {"stdout": PIPE, "stderr": PIPE, "env": {"PATH": os.environ["PATH"]}, **options}
    return subprocess.run(["bash", "-c", line], cwd=directory, text=True, check=False, **options)


@pytest.mark.parametrize("closed", ["2>&-", ">&-", "<&- >&- 2>&-"])
@pytest.mark.parametrize(("words", "status"), [("nosuch", 64), ("--help", 0), ("snapshot list --store .", 0)])
def test_stream_that_is_closed_from_the_start_is_no_fault(words: str, status: int, closed: str, tmp_path: Path) -> None:
    """cron and some init systems start programs so."""
    done = shell(f"{PROGRAM} {words} {closed}", tmp_path)

    assert (done.returncode, "Traceback" in done.stdout + done.stderr) == (status, False)


@pytest.mark.quick
@pytest.mark.parametrize(
    ("words", "status"),
    [
        pytest.param("--help", 141, id="help"),
        pytest.param("members --help", 141, id="help of a command"),
        pytest.param("version", 141, id="the version"),
        pytest.param("version -o json", 141, id="an answer"),
        pytest.param("nosuch 2>&1", 64, id="an error keeps its status"),
    ],
)
def test_command_ends_quietly_when_its_reader_is_gone(words: str, status: int, tmp_path: Path) -> None:
    reader, writer = os.pipe()
    os.close(reader)

    done = shell(f"{PROGRAM} {words}", tmp_path, stdout=writer)

    os.close(writer)
    assert (done.returncode, done.stderr) == (status, "")


def test_watch_ends_when_its_reader_is_gone(tmp_path: Path, refusing: str) -> None:
    """`| head -1` has read enough; a watch that only writes changes would not notice for hours."""
    line = f"{PROGRAM} health --watch --interval 1h --no-snapshots -o json | head -c 1; "

    done = shell(line + 'echo " ${PIPESTATUS[0]}"', tmp_path)

    assert (done.stdout.split(), done.stderr) == (["{", "141"], "")


@pytest.fixture
def demo(etcd_binaries: EtcdBinaries, tmp_path: Path) -> Iterator[psutil.Popen]:
    command = [sys.executable, "-m", "etcd_dr.cli", "demo", "--etcd-dir", etcd_binaries.etcd.parent]
    with psutil.Popen(command, env={**os.environ, "TMPDIR": str(tmp_path)}, stdout=PIPE, stderr=PIPE, text=True) as run:
        yield run
        if run.poll() is None:
            run.kill()


def test_demo_tells_the_whole_story_in_80_columns(demo: psutil.Popen, tmp_path: Path) -> None:
    out, errors = demo.communicate()

    before = ("has quorum (3 of 3", "consistent", "passed", "failed", "no fault tolerance", "permanently lost")
    recovery = ("(recommended)", "matches the plan", "recovery time", "taken before the change")
    after = ("changed a second before the disaster", "time to restore the snapshot", "All checks passed")
    assert (demo.returncode, errors, list(tmp_path.iterdir())) == (0, "", []), out
    assert [words for words in (*before, *recovery, *after) if words not in out] == []
    assert (max(map(len, out.splitlines())) <= 80, out.count("\n") >= 60, "\x1b" in out) == (True, True, False)


@pytest.mark.parametrize("number", [signal.SIGINT, pytest.param(signal.SIGTERM, marks=pytest.mark.matrix)])
def test_stopped_demo_leaves_neither_members_nor_files(demo: psutil.Popen, tmp_path: Path, number: int) -> None:
    def members() -> list[psutil.Process]:
        found = psutil.process_iter(["cmdline"])
        return [each for each in found if f"--data-dir={tmp_path}" in " ".join(each.info["cmdline"] or ())]

    wait_for("three members", lambda: len(members()) == 3, seconds=120, every=0.05)
    demo.send_signal(number)
    out, errors = demo.communicate()

    assert (demo.returncode, "Traceback" in errors, "All checks passed" in out) == (130, False, False), errors
    assert "its processes were stopped and its files were removed" in errors
    assert (members(), list(tmp_path.iterdir())) == ([], [])
