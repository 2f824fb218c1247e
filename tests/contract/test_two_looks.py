"""One damaged node, looked at by the doctor and by a recovery: both see the same facts, and find the same wrong.

The node is made of files and read by the real scripts. Its member is the only one of its cluster, and nobody answers.
"""

from __future__ import annotations

import contextlib
import dataclasses
import itertools
import os
import shutil
import subprocess
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from builders.recovery import wal_head
from etcd_dr.adapters.platforms.scripts import READ_PART
from etcd_dr.adapters.programs import ProgramResult
from etcd_dr.domain.health.control_plane import HostsObservation
from etcd_dr.domain.health.findings.evaluation import evaluate
from etcd_dr.domain.health.log_causes import Cause
from etcd_dr.domain.members.observation import ProbeResult
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.recovery.assessment import AssessmentInput, MemberAssessment, NodeInspection
from etcd_dr.domain.recovery.assessor import assess
from etcd_dr.errors import NodeDenied, NodeUnreachable
from fakes.bolt_file import BoltFile
from fakes.clock import MORNING
from fakes.etcd_database import EtcdDatabase
from fakes.observations import healthy, silent
from real.peers.node_of_files import NodeOfFiles, ShellWithLogin, mounting
from rows import bend

MEMBER_ID = 0x8E9E05C52164694D  # the one that the database lists
CLUSTER_ID = 0xC1
WAL = wal_head(MEMBER_ID, CLUSTER_ID)
SECONDS = 60.0
STARTS = '{"level":"info","msg":"starting an etcd server"}'
FATAL = '{"level":"fatal","msg":"something that no table knows"}'


class Node(NodeOfFiles):
    """A stopped member with sound data; `mounts` are commands that run in a mount namespace before each script."""

    def __init__(self, directory: Path, mounts: str = "") -> None:
        path = f"PATH=BIN:{os.environ['PATH']}"
        super().__init__(directory, *(mounting(mounts, then=f'env "{path}" sh') if mounts else ("env", path, "sh")))
        self.data_inside = str(self.data)  # no other etcd of this machine is taken for this one
        self.database = self.data / "member" / "snap" / "db"
        self.wal = self.data / "member" / "wal" / "0000000000000000-0000000000000000.wal"
        self.put_data()
        self.data.chmod(0o700)
        self.database.write_bytes(EtcdDatabase.of_keys(9).to_bytes())
        self.wal.write_bytes((WAL + b"an entry").ljust(8192, b"\0"))
        self.says("the last words")
        self.put_etcd("--initial-advertise-peer-urls=https://m1.example:2380")

    def says(self, *lines: str) -> None:
        """Let this be the log of etcd's container."""
        log = self.directory / "log"
        log.write_text("\n".join(lines))
        self.answers(
            "crictl", f"case $* in *json*) echo '{{\"containers\": []}}';; *logs*) cat {log};; *) echo x;; esac"
        )

    def remove(self, part: str = "") -> None:
        shutil.rmtree(self.data / part)

    def move(self) -> None:
        (self.data / "member").rename(self.data / "old")

    def begin_anew(self) -> None:
        self.database.write_bytes(bytes(BoltFile({b"meta": {}}).data))
        self.wal.write_bytes(WAL.ljust(8192, b"\0"))

    def zero(self, file: str) -> None:
        getattr(self, file).write_bytes(bytes(8192))

    def starts_in_vain(self, last_words: str = FATAL) -> None:
        self.says("no space left on device", STARTS, last_words)

    def fail(self, program: str, words: str) -> None:
        self.answers(program, f"echo '{program}: {words}' >&2; exit 2")


NOT_MOUNTED = "touch /etc/fstab; mount --bind DATA/../fstab /etc/fstab"
SMALL = "cp -a DATA DATA-$$; mount -t tmpfs -o {} tmpfs DATA; cp -a DATA-$$/. DATA; rm -r DATA-$$".format
TAKEN = "starts_in_vain 'listen tcp :2380: bind: address already in use'"
MOVES = "put_etcd --initial-advertise-peer-urls=https://m1.example:2390 --listen-peer-urls=https://0.0.0.0:2390"

STOPPED = {
    "stopped": ("", "", "etcd.down", "DOWN"),
    "directory gone": ("remove", "", "data.missing", "WIPED"),
    "directory empty": ("remove member", "", "data.missing", "WIPED"),
    "moved by a person": ("move", "", "data.missing", "WIPED"),
    "begun anew": ("begin_anew", "", "data.missing", "WIPED"),
    "disk not mounted": ("remove member", NOT_MOUNTED, "data.not_mounted", "UNKNOWN"),
    "begun anew below the mount point": ("begin_anew", NOT_MOUNTED, "data.not_mounted", "UNKNOWN"),
    "log gone": ("wal.unlink", "", "data.damaged", "DAMAGED"),
    "log unreadable": ("zero wal", "", "data.damaged", "DAMAGED"),
    "database gone": ("database.unlink", "", "data.damaged", "DOWN"),
    "database unreadable": ("zero database", "", "data.damaged", "DAMAGED"),
    "disk with errors": ("fail ls 'Input/output error'", "", "data.damaged", "DAMAGED"),
    "disk full": ("", SMALL("size=1m"), "disk.full", "DOWN DISK_FULL"),
    "no inode left": ("", SMALL("nr_inodes=6"), "disk.inodes", "DOWN DISK_FULL"),
    "start that failed": ("starts_in_vain", "", "etcd.down", "DOWN MANIFEST_WRONG"),
    "address taken": (TAKEN, "", "log.address", "DOWN MANIFEST_WRONG"),
    "address changed": (MOVES, "", "etcd.readdressed", "DOWN ADDRESS_CHANGED"),
    "new cluster forced": ("put_etcd --force-new-cluster", "", "etcd.forces_new_cluster", "DOWN FORCES_NEW_CLUSTER"),
}
"""Orders of `Node`, its mounts, the doctor's code, and a recovery's `MemberVerdict` and `Cause`."""


def facts(seen: NodeReport) -> tuple[object, ...]:
    """Return what is the same to whoever asks. Not when the data was begun: some rows copy it anew for each look."""
    data = seen.data and dataclasses.replace(seen.data, created_at=None)
    return seen.is_running, seen.etcd, seen.etcd_version, data, seen.missing_disk, seen.addresses, seen.log_tail


def findings(seen: NodeReport) -> dict[str, str]:
    """Return the doctor's findings by code."""
    return {
        found.code: str(found) for found in evaluate(HostsObservation(MORNING, platform="static-pod", nodes=(seen,)))
    }


def judged(state: NodeReport) -> MemberAssessment:
    """Return what a recovery makes of the member."""
    look = NodeInspection("cp1", "here", ProbeResult(state))
    [member] = assess(
        AssessmentInput("prod", "static-pod", MORNING, silent(healthy(1), "m1"), inspections=(look,))
    ).members
    return member


_QUICK = {"directory empty", "disk not mounted", "log gone", "start that failed"}


@pytest.mark.parametrize(
    "name", [pytest.param(name, marks=[pytest.mark.slow] * (name not in _QUICK)) for name in STOPPED]
)
def test_stopped_member_is_the_same_to_both(name: str, tmp_path: Path) -> None:
    """Fact by fact, and in what is wrong with it."""
    orders, mounts, code, verdict = STOPPED[name]
    (tmp_path / "fstab").write_text(f"/dev/sdb1 {tmp_path / 'etcd'} ext4 defaults 0 2\n")
    node = bend(Node(tmp_path, mounts.replace("DATA", str(tmp_path / "etcd"))), orders)

    seen, state = node.examine(deadline=SECONDS), node.node().inspect(deadline=SECONDS)

    assert facts(seen) == facts(state)
    told, member = findings(seen), judged(state)
    assert code in told
    assert f"{member.verdict.name} {member.cause.name}".removesuffix(" NONE") == verdict, member.evidence
    of_data = {"data.missing", "data.damaged", "data.not_mounted", "disk.full", "disk.inodes"}
    assert of_data & set(told) == of_data & {code}


@contextlib.contextmanager
def running(node: Node) -> Iterator[None]:
    """Run a program called etcd that has its database and its log open."""
    (node.directory / "running").mkdir()
    program = shutil.copy2("/bin/sh", node.directory / "running" / "etcd")
    opens = f'exec 3< "{node.database}" 4< "{node.wal}"; exec "$0" -c "echo serves; read -r _" etcd "--data-dir=$1"'
    command = ["sh", "-c", opens, program, node.data_inside]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        assert process.stdout.readline() == b"serves\n"
        yield  # it ends with its input


@pytest.mark.parametrize(
    ("lost", "code", "cause"),
    [
        ("", "", Cause.NONE),
        ("member", "data.missing", Cause.FILES_GONE),
        ("member/snap", "data.damaged", Cause.FILES_GONE),
        ("member/wal", "data.damaged", Cause.NONE),  # its database is still there to build on
    ],
)
def test_running_member_is_the_same_to_both(lost: str, code: str, cause: Cause, tmp_path: Path) -> None:
    """Also where its files were deleted: the doctor looks first, and changes nothing, not even to keep it alive."""
    node = Node(tmp_path)
    with running(node):
        if lost:
            node.remove(lost)
        seen = node.examine(deadline=SECONDS)
        is_made_anew = bool(lost) and (node.data / lost).exists()
        state = node.node().inspect(deadline=SECONDS)

    assert not is_made_anew
    assert seen.is_running is state.is_running is True
    assert seen.data is not None
    assert state.data is not None
    assert (seen.data.has_deleted_open_files, seen.data.deleted_database_bytes) == (
        state.data.has_deleted_open_files,
        state.data.deleted_database_bytes,
    )
    assert seen.data.damage == state.data.damage
    told, member = findings(seen), judged(state)
    assert [found for found in told if found.startswith("data.")] == ([code] if code else [])
    assert member.cause is cause
    assert not lost or "Do not stop" in told[code]


def test_running_member_that_waits_at_another_address_is_found_by_both(tmp_path: Path) -> None:
    """As when all nodes came up with new addresses: no member can be asked, and only its database knows the old one."""
    node = Node(tmp_path)
    bend(node, MOVES)
    with running(node):
        seen, state = node.examine(deadline=SECONDS), node.node().inspect(deadline=SECONDS)

    assert facts(seen) == facts(state)
    assert "etcd.readdressed" in findings(seen)
    assert judged(state).cause is Cause.ADDRESS_CHANGED


def reading(*reads: str) -> type[ShellWithLogin]:
    """Return a way to a node on which reads of pages are `torn` by a write, `late` or `sound`; the last one goes on."""
    coming = itertools.chain(reads, itertools.repeat(reads[-1]))

    class Line(ShellWithLogin):
        def run(self, script: str, *arguments: str, **options: Any) -> ProgramResult:
            read = next(coming) if script == READ_PART else "sound"
            if read == "late":
                raise NodeUnreachable("no answer in time", subject=self.node)
            done = super().run(script, *arguments, **options)
            return replace(done, output=bytes(len(done.output))) if read == "torn" else done

    return Line


def test_slow_line_costs_the_doctor_the_pages_alone(tmp_path: Path) -> None:
    """Each of them is a call of its own; what the directory shows is told without them."""
    node = Node(tmp_path)
    node.shell = reading("late")

    seen = node.examine(deadline=SECONDS)

    assert seen.data is not None
    assert (seen.failure, seen.data.is_complete, seen.data.damage, seen.data.peek) == (None, True, "", None)


@pytest.mark.parametrize("second", ["sound", "late"])
def test_database_that_is_written_to_is_looked_at_again_at_no_cost_to_what_is_known(
    second: str, tmp_path: Path
) -> None:
    """Else a member that has just begun on an empty disk would be one with data that nobody knows."""
    node = Node(tmp_path)
    node.shell = reading("torn", second)

    data = node.node().inspect(deadline=SECONDS).data

    assert data is not None
    assert (data.has_wal, data.peek is not None) == (True, second == "sound")


def test_manifest_that_is_broken_is_said_and_is_no_error(tmp_path: Path) -> None:
    node = Node(tmp_path)
    node.put_manifest("kube-apiserver.yaml", ["kube-apiserver"], pod="kube-apiserver")
    (node.manifests / "etcd.yaml").write_text("kind: Pod\nspec: [\n")

    sight = node.node().inspect(deadline=SECONDS)

    assert (sight.etcd, sight.data, list(sight.writers)) == (None, None, ["kube-apiserver"])
    assert "etcd.yaml" in sight.problem


def test_data_that_may_not_be_looked_at_is_missed_by_neither(tmp_path: Path) -> None:
    """A login without rights would otherwise see every member as lost."""
    node = Node(tmp_path)
    node.fail("ls", "Permission denied")

    seen = node.examine(deadline=SECONDS)

    with pytest.raises(NodeDenied):
        node.node().inspect(deadline=SECONDS)
    assert seen.data is None
    assert "host.denied" in findings(seen)
    assert not any(code.startswith("data.") for code in findings(seen))


@pytest.mark.parametrize(
    "script", ["exec docker run --env-file /etc/etcd.env etcd", 'exec /usr/bin/etcd "$@"'], ids=["hides", "passes-on"]
)
def test_unit_is_the_same_to_both(script: str, tmp_path: Path) -> None:
    """Its flags and variables, its version, its journal, and a script in etcd's place that may keep them from it."""
    node = Node(tmp_path)
    answer = f'if [ "$1" = --version ]; then echo "etcd Version: 3.5.30"; exit; fi\n{script}'
    node.answers("etcd", answer)
    variables = tmp_path / "etcd.env"
    variables.write_text(f"ETCD_DATA_DIR={node.data}\nETCD_NAME=m1\n")
    command = f"{node.bin}/etcd --wal-dir=member/wal --force-new-cluster"
    shown = (
        f"LoadState=loaded\nActiveState=failed\nMainPID=0\nWorkingDirectory={node.data}\n"
        f"ExecStart={{ path={node.bin}/etcd ; argv[]={command} ; ignore_errors=no }}\n"
        f"EnvironmentFiles={variables} (ignore_errors=no)"
    )
    written = f"# /etc/systemd/system/etcd.service\n[Service]\nExecStart={command}"
    node.answers("systemctl", f"case $1 in cat) cat <<'END'\n{written}\nEND\n;; *) cat <<'END'\n{shown}\nEND\n;; esac")
    came = "2026-08-20T05:00:00+0200"
    node.answers("journalctl", f"echo '{came} m1 etcd[7]: rejected connection'; echo '{came} m1 etcd[7]: {FATAL}'")

    seen, state = node.unit_node().examine(deadline=SECONDS), node.unit_node().inspect(deadline=SECONDS)

    assert facts(seen) == facts(state)
    assert seen.log_tail == (f"{came} {FATAL}",)
    assert state.clock is not None
    assert seen.etcd is not None
    assert seen.data is not None
    assert (seen.data.is_complete, seen.data.damage) == (True, "")
    hides = "docker" in script
    assert seen.etcd_version == (None if hides else "3.5.30")  # to ask that script would start etcd
    assert seen.etcd.forces_new_cluster == "/etc/systemd/system/etcd.service, line 2"
    assert bool(seen.etcd.uncertainty) is hides
