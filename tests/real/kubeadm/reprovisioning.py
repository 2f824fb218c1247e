"""Runs, interrupts and inspects the recoveries of a `ProductionSite`."""

from __future__ import annotations

import json
from pathlib import Path

from etcd_dr.hints import hint_commands
from real.kubeadm.production import ProductionSite
from real.kubeadm.sites import CREDENTIALS, RELEASE, STORE_FLAG
from real.kubeadm.user import Transcript, User

FLAGS = f"{STORE_FLAG} --identity etcd-dr.key"
KILLED = 137

# Each step is killed once, after it has done its work and before the journal records that. Steps that run at the same
# time are killed in the middle of their work.
KILL_AFTER_EACH_STEP = """
import os, pathlib, signal
from etcd_dr.workflows.journal.store import JournalRecorder

def write_or_die(self, kind, *, step=None, write=JournalRecorder.write, **fields):
    is_started = self._journal is not None
    if is_started and kind == "done" and os.environ["KILL_AT"] in step.id and not pathlib.Path(f"killed-{step.id}").exists():
        pathlib.Path(f"killed-{step.id}").touch()
        os.kill(os.getpid(), signal.Signals[os.environ["SIGNAL"]])
    return write(self, kind, step=step, **fields)

JournalRecorder.write = write_or_die
main()
"""


def run(user: User, command: str) -> Transcript:
    return user.run_in_terminal(f"{CREDENTIALS}\netcd-dr {command} {FLAGS}")


def succeed(user: User, command: str) -> str:
    result = run(user, command)
    assert result.status == 0, result.output
    return " ".join(result.output.split())


def fail(user: User, command: str) -> str:
    result = run(user, command)
    assert result.status not in (0, KILLED), result.output
    assert "Traceback" not in result.output
    return " ".join(result.output.split())


def dry_run(user: User, flags: str = "") -> str:
    """Return the output of a dry run that has passed, possibly with warnings."""
    result = run(user, f"restore {flags} --dry-run")
    assert result.status in (0, 1), result.output
    return " ".join(result.output.split())


def mortal_program(user: User, *, at: str, signal: str = "SIGKILL") -> str:
    """Return a command like `etcd-dr` that is killed at the next step whose ID contains `at`."""
    programs = user.machine.disk / f"opt/{RELEASE.name}/bin"
    (programs / "mortal").write_text((programs / "etcd-dr").read_text().replace("\nmain()\n", KILL_AFTER_EACH_STEP))
    (programs / "mortal").chmod(0o755)
    return f"KILL_AT={at} SIGNAL={signal} /opt/{RELEASE.name}/bin/mortal"


def run_until_killed(user: User, command: str, *, at: str = "", signal: str = "SIGKILL") -> Transcript:
    program = mortal_program(user, at=at, signal=signal)
    return user.run_in_terminal(f"{CREDENTIALS}\n{program} {command} {FLAGS} || exit")


def recovery_files(user: User) -> list[Path]:
    return [path for path in (user.home / ".local/state/etcd-dr").rglob("*") if path.is_file()]


def last_report(user: User) -> dict:
    return json.loads(max(path for path in recovery_files(user) if path.name == "report.json").read_text())


def task_commands(user: User, marker: str) -> list[str]:
    """Return the commands of the manual step in the last report that contains `marker`."""
    [task] = [task for task in last_report(user)["afterwards"] if marker in task]
    return hint_commands(task)


def run_as_admin(site: ProductionSite, commands: list[str]) -> None:
    site.user(site.machines[0], "root").succeed("\n".join(["export KUBECONFIG=/etc/kubernetes/admin.conf", *commands]))


def assert_blank(site: ProductionSite, *names: str) -> None:
    for machine in (site.cluster.machines[name] for name in names):
        assert [
            path for path in (machine.disk / "etc/kubernetes").rglob("*") if path.stat().st_size and path.is_file()
        ] == []
        assert not (machine.disk / "var/lib/etcd/member").exists()
