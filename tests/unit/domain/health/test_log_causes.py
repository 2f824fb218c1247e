"""Analysis of the etcd log tail, as used by `doctor` and by recovery."""

from __future__ import annotations

import re
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from enum import Enum, auto
from typing import Any

import pytest

from etcd_dr.domain.health.log_causes import (
    CAUSES,
    Cause,
    analyze_log,
    find_cause,
    find_damage,
    find_removal,
    format_log_excerpt,
)
from etcd_dr.hints import ShellCommand, fill_hint, hint, hint_commands


def doctor_codes(log: Sequence[str], **options: Any) -> list[str]:
    """Return the finding codes that `doctor` reports for a log."""
    return [cause.name for cause in CAUSES if cause.matching_lines(log, **options)]


class Diagnosis(Enum):
    """The conclusions that a recovery can draw from a log."""

    CANNOT_START = auto()
    DAMAGED = auto()
    REMOVED = auto()


def recovery_diagnoses(log: Sequence[str], **options: Any) -> list[Diagnosis]:
    findings = analyze_log(log, **options)
    matches = {
        Diagnosis.CANNOT_START: find_cause(findings),
        Diagnosis.DAMAGED: find_damage(findings),
        Diagnosis.REMOVED: find_removal(findings),
    }
    return [diagnosis for diagnosis, finding in matches.items() if finding is not None]


EXPIRED = "tls: certificate has expired"
DISK_FULL = "no space left on device"
READY = "ready to serve client requests"
DENIED = '"error":"open /var/lib/etcd/x: permission denied"'
BAD_CERTIFICATE = '"error":"remote error: tls: bad certificate"'
NO_WAL = '"msg":"failed to read WAL, cannot be repaired","error":'
NIL_POINTER_PANIC = [
    "panic: runtime error: invalid memory address or nil pointer dereference",
    "goroutine 1 [running]:",
]
restart_line = '"msg":"restarting local member","cluster-id":"{0}","local-member-id":"{0}","commit-index":0'.format
SLOW_APPLY = '{"msg":"apply request took too long","took":"3s",'


@pytest.mark.parametrize(
    ("log", "codes", "diagnoses"),
    [
        pytest.param([DENIED, READY], [], [], id="error before a successful start"),
        pytest.param(
            [READY, DENIED], ["log.permission"], [Diagnosis.CANNOT_START], id="error after a successful start"
        ),
        pytest.param(
            ['"msg":"unrecognized environment variable","environment-variable":"ETCD_PORT=1"'],
            [],
            [],
            id="unknown environment variable",
        ),
        pytest.param(
            ['"msg":"failed to detect default host","error":"open /proc/net/route: no such file or directory"'],
            [],
            [],
            id="no default route",
        ),
        pytest.param(
            ["panic: freepages: failed to get all reachable pages (page 91)"],
            ["log.database_damaged"],
            [Diagnosis.DAMAGED],
            id="damaged freelist",
        ),
        pytest.param(
            ["panic: assertion failed: Page expected to be: 3, but self identifies as 0"],
            ["log.database_damaged"],
            [Diagnosis.DAMAGED],
            id="damaged page",
        ),
        pytest.param(
            ["failed to read WAL, cannot be repaired: wal: crc mismatch"],
            ["log.wal_damaged"],
            [Diagnosis.DAMAGED],
            id="WAL checksum mismatch",
        ),
        pytest.param(
            ["tocommit(107) is out of range [lastIndex(101)]. Was the raft log corrupted"],
            ["log.wal_damaged"],
            [Diagnosis.DAMAGED],
            id="lost raft entries",
        ),
        pytest.param(
            ["failed to recover v3 backend from snapshot: failed to find"],
            ["log.snapshot_missing"],
            [Diagnosis.DAMAGED],
            id="missing database",
        ),
        pytest.param(
            ["the member has been permanently removed from the cluster"],
            ["log.removed"],
            [Diagnosis.REMOVED],
            id="removed member",
        ),
        pytest.param(
            [f'{NO_WAL}"{DISK_FULL}"'],
            ["log.disk_full"],
            [Diagnosis.CANNOT_START],
            id="WAL error caused by a full disk",
        ),
        pytest.param(
            [f"etcdserver: read wal error ({DISK_FULL}) and cannot be repaired"],
            ["log.disk_full"],
            [Diagnosis.CANNOT_START],
            id="WAL error caused by a full disk on 3.4",
        ),
        pytest.param(
            [f'"msg":"failed to open WAL",{DENIED}'],
            ["log.permission"],
            [Diagnosis.CANNOT_START],
            id="WAL error caused by permissions",
        ),
        pytest.param(
            ["fatal error: runtime: out of memory", "go.etcd.io/bbolt.(*DB).freepages(0xc0)"],
            ["log.memory"],
            [],
            id="bbolt in an out-of-memory stack trace",
        ),
        pytest.param(
            ['"msg":"failed to read a snap file","error":"snap: crc mismatch"'],
            [],
            [],
            id="damaged snap file that etcd skips",
        ),
        pytest.param(
            [BAD_CERTIFICATE] * 2, ["log.certificate_authority"], [Diagnosis.CANNOT_START], id="generic TLS alert"
        ),
        pytest.param(
            [*[BAD_CERTIFICATE] * 2, "x509: certificate has expired"],
            ["log.certificate_expired"],
            [Diagnosis.CANNOT_START],
            id="specific error overrides a TLS alert",
        ),
        pytest.param(
            [restart_line("0"), *NIL_POINTER_PANIC],
            ["log.wal_damaged"],
            [Diagnosis.DAMAGED],
            id="3.7 panics on a WAL without IDs",
        ),
        pytest.param(
            [restart_line("0b3e70b5d04d8ba0"), *NIL_POINTER_PANIC], [], [], id="other panics may be etcd bugs"
        ),
        pytest.param([SLOW_APPLY + '"response":"size:5"}'] * 9, ["log.slow_disk"], [], id="slow writes"),
        pytest.param(
            [SLOW_APPLY + '"prefix":"read-only range ","error":"context canceled"}'] * 9,
            [],
            [],
            id="reads waiting for quorum",
        ),
        pytest.param(
            ['{"msg":"waiting for ReadIndex response took too long, retrying"}'] * 9,
            [],
            [],
            id="reads waiting for ReadIndex",
        ),
        pytest.param(
            ['read-only range request "k" with result "error:context canceled" took too long (3s)'] * 9,
            [],
            [],
            id="reads waiting for quorum on 3.4",
        ),
    ],
)
def test_classifies_log_lines(log: list[str], codes: list[str], diagnoses: list[Diagnosis]) -> None:
    """A false match would make a recovery replace a healthy member, or decline to start it."""
    assert doctor_codes(log) == codes
    assert recovery_diagnoses(log) == diagnoses
    if not codes:
        assert analyze_log(log) == ()


@pytest.mark.parametrize(
    "boundary",
    ['"msg":"starting an etcd server"', '"msg":"received signal; shutting down"', "I | etcdmain: etcd Version: 3.4.23"],
)
def test_ignores_lines_before_the_last_start_or_stop(boundary: str) -> None:
    """The member can start if a user has renewed the certificate or stopped the member deliberately."""
    assert analyze_log([EXPIRED, boundary, "stopped serving"]) == ()
    assert len(analyze_log([boundary, EXPIRED])) == 1


def test_uses_the_last_cause_and_shortens_it_to_one_line() -> None:
    """zap separates fields with tabs, and multipart errors contain escaped line breaks."""
    finding = find_cause(analyze_log([DISK_FULL, "started", EXPIRED]))
    [long] = analyze_log([READY, f"{DISK_FULL} {'x' * 10_000}"])
    [multiline] = analyze_log([f"warn\t2 errors:\\n\\t* {DISK_FULL}"])

    assert finding is not None
    assert finding.cause is Cause.CERTIFICATE_EXPIRED
    assert len(long.line) <= 300
    assert multiline.line == f"warn 2 errors: * {DISK_FULL}"


def test_excerpt_shows_the_cause_or_else_the_last_lines() -> None:
    """A panic message precedes its stack trace."""
    trace = ["panic: freepages: failed to get all reachable pages", "goroutine 84 [running]:", *["  at x"] * 40]

    assert format_log_excerpt(trace) == "\nThe log ends with:\n> panic: freepages: failed to get all reachable pages"
    crash = ["ready", "panic: runtime error: invalid memory address", "", "goroutine 1 [running]:", *["  at x"] * 40]
    assert format_log_excerpt(crash).startswith("\nThe log ends with:\n> panic: runtime error")
    assert format_log_excerpt(["one", "two"]) == "\nThe log ends with:\n> one\n> two"
    assert format_log_excerpt([]) == ""


def test_summaries_start_with_their_own_subject() -> None:
    """Each summary follows "the etcd log shows that", so it starts with its own subject."""
    subjects = {"a", "an", "the", "this", "disk", "access", "--initial-cluster"}
    assert {cause.summary.split()[0] for cause in CAUSES} <= subjects
    assert not [cause.name for cause in CAUSES if re.search("etcd log|says|shows|reports", cause.summary)]


def test_log_lines_in_a_hint_are_not_commands() -> None:
    assert hint_commands(format_log_excerpt(["  etcd-dr status health", "two"])) == []


def test_each_line_of_a_filled_in_command_is_a_separate_command() -> None:
    template = hint("Check {node}:", ShellCommand("{disk}"))

    filled = fill_hint(template, {"node": "cp1", "disk": "df -h\ndf -i"})

    assert filled == hint("Check cp1:", ShellCommand("df -h"), ShellCommand("df -i"))


@pytest.mark.parametrize(
    ("raised", "disarmed"),
    [
        ('"msg":"alarm raised","alarm":"NOSPACE"', '"msg":"alarm disarmed","alarm":"NOSPACE"'),
        ("alarm NOSPACE raised by peer 62a2", "alarm disarmed action:DEACTIVATE memberID:7107 alarm:NOSPACE "),
        (
            '"msg":"message exceeded backend quota; raising alarm","error":"etcdserver: no space"',
            '"msg":"finished defragmenting directory","path":"/var/lib/etcd/member/snap/db"',
        ),
    ],
)
def test_alarm_counts_until_it_is_disarmed(raised: str, disarmed: str) -> None:
    """From 3.6 on, etcd does not log that an alarm is disarmed, so the preceding defragmentation is used instead."""
    assert doctor_codes([raised]) == doctor_codes([disarmed, raised]) == ["log.quota"]
    assert doctor_codes([raised, disarmed]) == []
    assert recovery_diagnoses([disarmed, raised]) == [Diagnosis.CANNOT_START]
    assert recovery_diagnoses([raised, disarmed]) == []


LOCAL_IDS = '"cluster-id":"c1","local-member-id":"a1"'


@pytest.mark.parametrize(
    "learner_line",
    [
        f'"msg":"added member",{LOCAL_IDS},"added-peer-id":"a1","added-peer-is-learner":true',
        f'{LOCAL_IDS},"recovered-remote-peer-id":"a1","recovered-remote-peer-is-learner":true',
    ],
)
@pytest.mark.parametrize(
    "later_line",
    [
        "a1 switched to configuration voters=(161 178)",
        "a1 switched to configuration voters=(a1 b2)",
        f'"msg":"promote member",{LOCAL_IDS},"promoted-member-id":"a1"',
        f'"msg":"ignore already promoted member",{LOCAL_IDS}',
        '"msg":"server error","error":"the member has been permanently removed from the cluster"',
    ],
)
def test_learner_is_reported_until_it_is_promoted_or_removed(learner_line: str, later_line: str) -> None:
    assert doctor_codes([learner_line]) == ["log.learner"]
    assert "log.learner" not in doctor_codes([learner_line, later_line])


@pytest.mark.parametrize(
    "line",
    [
        f'"msg":"added member",{LOCAL_IDS},"added-peer-id":"b2","added-peer-is-learner":true',
        f'"msg":"promote member",{LOCAL_IDS},"promoted-member-id":"b2"',
        "a1 switched to configuration voters=(c3) learners=(a1 b2)",
    ],
)
def test_ignores_lines_about_other_learners(line: str) -> None:
    learner_line = f'"msg":"added member",{LOCAL_IDS},"added-peer-id":"a1","added-peer-is-learner":true'

    assert doctor_codes([line]) == []
    assert doctor_codes([learner_line, line]) == ["log.learner"]


NOW = datetime(2026, 8, 20, 12, tzinfo=UTC)
EXPIRY_ERROR = '"error":"x509: certificate has expired or is not yet valid"'
UNRELATED = '"msg":"compacted Raft logs"'
DATABASE_PANIC = '"msg":"panic: freepages: failed to get all reachable pages"'


def log_line(minutes_ago: float, fields: str) -> str:
    """Return an etcd log line with a timestamp from the node's clock."""
    return f'{{"level":"warn","ts":"{(NOW - timedelta(minutes=minutes_ago)).isoformat()}",{fields}}}'


@pytest.mark.parametrize(
    ("log", "is_running", "codes", "diagnoses"),
    [
        pytest.param(
            [log_line(2, EXPIRY_ERROR)], True, ["log.certificate_expired"], [Diagnosis.CANNOT_START], id="recent error"
        ),
        pytest.param([log_line(20, EXPIRY_ERROR)], True, [], [], id="old error"),
        pytest.param(
            [log_line(20, EXPIRY_ERROR), log_line(0, UNRELATED)], True, [], [], id="old error followed by other lines"
        ),
        pytest.param(
            [log_line(20, EXPIRY_ERROR)],
            False,
            ["log.certificate_expired"],
            [Diagnosis.CANNOT_START],
            id="last error of a stopped member",
        ),
        pytest.param(
            [log_line(9000, UNRELATED), log_line(8990, EXPIRY_ERROR), "goroutine 1 [running]:"],
            False,
            ["log.certificate_expired"],
            [Diagnosis.CANNOT_START],
            id="last error of a member that stopped days ago",
        ),
        pytest.param(
            [log_line(9000, EXPIRY_ERROR), log_line(8000, UNRELATED)],
            False,
            [],
            [],
            id="error long before the member stopped",
        ),
        pytest.param(
            [log_line(9000, DATABASE_PANIC), log_line(1, UNRELATED)],
            True,
            ["log.database_damaged"],
            [Diagnosis.DAMAGED],
            id="old damage on a running member",
        ),
        pytest.param(
            [log_line(9000, DATABASE_PANIC), log_line(1, UNRELATED)],
            False,
            ["log.database_damaged"],
            [Diagnosis.DAMAGED],
            id="old damage on a stopped member",
        ),
        pytest.param(
            [log_line(9000, '"msg":"alarm raised","alarm":"NOSPACE"')],
            True,
            ["log.quota"],
            [Diagnosis.CANNOT_START],
            id="old alarm, which is logged only once",
        ),
    ],
)
def test_old_lines_are_ignored_unless_the_cause_persists(
    log: list[str], is_running: bool, codes: list[str], diagnoses: list[Diagnosis]
) -> None:
    assert doctor_codes(log, read_at=NOW, is_running=is_running) == codes
    assert recovery_diagnoses(log, read_at=NOW, is_running=is_running) == diagnoses
