"""Runs etcd-dr as a process: on a real terminal, with pagers, with closed streams, and as the demo.

The tests wait for each prompt before they type, so they do not depend on timing.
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

pytestmark = pytest.mark.suite("integration")

PROGRAM = str(Path(sys.executable).with_name("etcd-dr"))
Spawn = Callable[..., "pexpect.spawn[str]"]


@pytest.fixture
def spawn(tmp_path: Path) -> Iterator[Spawn]:
    """Start etcd-dr on a terminal with `lines` rows. `variables` are added to the environment."""
    children: list[pexpect.spawn[str]] = []

    def start(*arguments: str, lines: int = 24, **variables: str) -> pexpect.spawn[str]:
        inherited = {
            name: value for name, value in os.environ.items() if name not in ("PAGER", "LESS", "COLUMNS", "LINES")
        }
        environment: Any = {**inherited, "TERM": "xterm", **variables}
        terminal = {"encoding": "utf-8", "dimensions": (lines, 80), "timeout": 120}
        children.append(pexpect.spawn(PROGRAM, list(arguments), cwd=tmp_path, env=environment, **terminal))
        return children[-1]

    yield start
    for child in children:
        child.close(force=True)


def wait_for_exit(child: pexpect.spawn[str]) -> tuple[int | None, str]:
    """Return the exit status and the output since the last match."""
    child.expect(pexpect.EOF)
    return child.wait(), child.before or ""


@pytest.fixture
def closed_endpoint(tmp_path: Path) -> Iterator[str]:
    """Configure a cluster whose only endpoint refuses connections."""
    with closed_port() as port:
        endpoint = f"http://127.0.0.1:{port}"
        any_port = {"listen": "127.0.0.1:0"}
        cluster = {"name": "prod", "store": "main", "etcd": {"endpoints": [endpoint]}, "schedule": {"cron": "@hourly"}}
        config = {"clusters": [cluster], "stores": [{"name": "main", "directory": {"path": str(tmp_path)}}]}
        config |= {"encryption": {"enabled": False}, "operator": any_port, "status_page": {"enabled": True, **any_port}}
        (tmp_path / "etcd-dr.yaml").write_text(json.dumps(config))
        yield endpoint


@pytest.mark.suite("quick")
def test_operator_prints_a_summary_and_text_logs_on_a_terminal(spawn: Spawn, closed_endpoint: str) -> None:
    child = spawn("operator", TERM="dumb")

    child.expect("etcd-dr is managing 1 cluster")
    child.expect(r"CLUSTER +STORE +SNAPSHOTS +NEXT RUN")
    child.expect(r"prod +main +0 \* \* \* \* \(UTC\) +\d{4}-\d\d-\d\dT\d\d:\d\d:\d\dZ")
    child.expect(r"metrics +(http://127\.0\.0\.1:\d+/metrics)")
    metrics = child.match.group(1)  # type: ignore[union-attr]  # expect() has just matched
    child.expect(r"status page +http://127\.0\.0\.1:[1-9]\d*/")
    child.expect("Ctrl-C")
    child.expect(r"Z info +operator\.started clusters=1")
    with urllib.request.urlopen(metrics, timeout=30) as response:
        assert b"etcd_dr_build_info" in response.read()
    child.sendintr()

    status, output = wait_for_exit(child)
    assert status == 0
    assert "operator.stopped" in output
    assert '{"' not in output


@pytest.mark.suite("recovery")
def test_operator_uses_the_configured_log_format_on_a_terminal(spawn: Spawn, closed_endpoint: str) -> None:
    """A terminal may belong to a log collector (`tty: true` in a pod)."""
    child = spawn("operator", ETCD_DR_LOG__FORMAT="json")

    child.expect("operator.started")
    first_output = child.before or ""
    child.sendintr()

    assert "NEXT RUN" not in first_output
    assert first_output.startswith('{"timestamp"')
    assert wait_for_exit(child)[0] == 0


def test_ctrl_d_at_the_password_prompt_prints_the_error_on_a_new_line(spawn: Spawn, closed_endpoint: str) -> None:
    child = spawn("--endpoints", closed_endpoint, "--user", "root", "members")
    child.expect_exact("Password for etcd user root: ")
    child.sendeof()

    status, output = wait_for_exit(child)

    assert status == 130
    assert output.startswith("\r\nerror: reached end of input while waiting for an answer")


@pytest.mark.parametrize(
    ("terminal", "expected_pattern"),
    [
        pytest.param({"PAGER": "sed 's/^/paged: /'"}, r"(paged: .*\n){100,}", id="shell command"),
        pytest.param({"PAGER": "head -n 3"}, r"(.*\n){3}", id="pager exits early"),
        pytest.param({"PAGER": ""}, r"(.*\n){100,}", id="empty PAGER"),
        pytest.param({"PAGER": "no-such-pager"}, r"(.*\n){100,}", id="pager not installed"),
        pytest.param({"lines": 2000}, r"(.*\n){100,}.*", id="less exits if the page fits"),
    ],
)
def test_docs_are_shown_with_any_pager_setting(spawn: Spawn, terminal: dict[str, Any], expected_pattern: str) -> None:
    status, output = wait_for_exit(spawn("docs", "recovery", **terminal))

    assert status == 0
    assert re.fullmatch(expected_pattern, output)
    assert "Traceback" not in output


def test_long_page_waits_in_less(spawn: Spawn) -> None:
    child = spawn("docs", "recovery")

    child.expect(r"[\r\n]:")
    child.send("q")

    assert wait_for_exit(child)[0] == 0


@pytest.mark.suite("quick")
def test_ctrl_c_is_left_to_the_pager(spawn: Spawn) -> None:
    """Ctrl-C cancels a search in less. If etcd-dr exited, the pager and the shell would share the terminal."""
    pager = "trap '' INT; cat >/dev/null; echo ready; read key </dev/tty; echo got $key"
    child = spawn("docs", "recovery", PAGER=pager)
    child.expect("ready")

    child.sendintr()
    child.sendline("q")

    status, output = wait_for_exit(child)
    assert status == 0
    assert output.split()[-2:] == ["got", "q"]


def shell(line: str, directory: Path, **options: Any) -> subprocess.CompletedProcess[str]:
    options = {"stdout": PIPE, "stderr": PIPE, "env": {"PATH": os.environ["PATH"]}, **options}
    return subprocess.run(["bash", "-c", line], cwd=directory, text=True, check=False, **options)


@pytest.mark.parametrize("closed", ["2>&-", ">&-", "<&- >&- 2>&-"])
@pytest.mark.parametrize(("arguments", "status"), [("nosuch", 64), ("--help", 0), ("snapshot list --store .", 0)])
def test_runs_with_closed_standard_streams(arguments: str, status: int, closed: str, tmp_path: Path) -> None:
    """cron and some init systems start programs this way."""
    result = shell(f"{PROGRAM} {arguments} {closed}", tmp_path)

    assert result.returncode == status
    assert "Traceback" not in result.stdout + result.stderr


@pytest.mark.suite("quick")
@pytest.mark.parametrize(
    ("arguments", "status"),
    [
        pytest.param("--help", 141, id="help"),
        pytest.param("members --help", 141, id="help of a command"),
        pytest.param("version", 141, id="version"),
        pytest.param("version -o json", 141, id="JSON output"),
        pytest.param("nosuch 2>&1", 64, id="an error keeps its status"),
    ],
)
def test_exits_quietly_on_a_broken_pipe(arguments: str, status: int, tmp_path: Path) -> None:
    reader, writer = os.pipe()
    os.close(reader)

    result = shell(f"{PROGRAM} {arguments}", tmp_path, stdout=writer)

    os.close(writer)
    assert result.returncode == status
    assert result.stderr == ""


@pytest.mark.suite("recovery")
def test_health_watch_exits_when_its_pipe_is_closed(tmp_path: Path, closed_endpoint: str) -> None:
    """The watch prints only changes, so it must notice the closed pipe without writing to it."""
    line = f"{PROGRAM} health --watch --interval 1h --no-snapshots -o json | head -c 1; "

    result = shell(line + 'echo " ${PIPESTATUS[0]}"', tmp_path)

    assert result.stdout.split() == ["{", "141"]
    assert result.stderr == ""


@pytest.fixture
def demo(etcd_binaries: EtcdBinaries, tmp_path: Path) -> Iterator[psutil.Popen]:
    command = [sys.executable, "-m", "etcd_dr.cli", "demo", "--etcd-dir", etcd_binaries.etcd.parent]
    # The tests expect an empty `tmp_path` afterward, so they also notice files in the home and state directories.
    directories = dict.fromkeys(("TMPDIR", "HOME", "XDG_STATE_HOME", "STATE_DIRECTORY"), str(tmp_path))
    with psutil.Popen(command, env={**os.environ, **directories}, stdout=PIPE, stderr=PIPE, text=True) as run:
        yield run
        if run.poll() is None:
            run.kill()


def test_demo_completes_and_fits_in_80_columns(demo: psutil.Popen, tmp_path: Path) -> None:
    out, errors = demo.communicate()

    before = ("has quorum (3 of 3", "consistent", "passed", "failed", "no fault tolerance", "permanently lost")
    recovery = ("(recommended)", "matches the plan", "recovery time", "taken before the change")
    after = ("changed a second before the disaster", "time to restore the snapshot", "All checks passed")
    assert demo.returncode == 0, out
    assert errors == ""
    assert list(tmp_path.iterdir()) == []
    assert [phrase for phrase in (*before, *recovery, *after) if phrase not in out] == []
    assert max(map(len, out.splitlines())) <= 80
    assert out.count("\n") >= 60
    assert "\x1b" not in out


@pytest.mark.suite("recovery")
@pytest.mark.parametrize("signal_number", [signal.SIGINT, pytest.param(signal.SIGTERM)])
def test_stopped_demo_leaves_neither_members_nor_files(demo: psutil.Popen, tmp_path: Path, signal_number: int) -> None:
    def members() -> list[psutil.Process]:
        processes = psutil.process_iter(["cmdline"])
        return [process for process in processes if f"--data-dir={tmp_path}" in " ".join(process.info["cmdline"] or ())]

    wait_for("three members", lambda: len(members()) == 3, seconds=120, every=0.05)
    demo.send_signal(signal_number)
    out, errors = demo.communicate()

    assert demo.returncode == 130, errors
    assert "Traceback" not in errors
    assert "All checks passed" not in out
    assert "its processes were stopped and its files were removed" in errors
    assert members() == []
    assert list(tmp_path.iterdir()) == []
