"""What the end of a log says, to the doctor and to a recovery."""

from __future__ import annotations

import re
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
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


def codes(log: Sequence[str], **read: Any) -> list[str]:
    """Return the doctor's codes for a log."""
    return [cause.name for cause in CAUSES if cause.matching_lines(log, **read)]


def meaning(log: Sequence[str], **read: Any) -> str:
    """Return what a recovery finds in a log: `cause`, `damage`, `removal`, several or none."""
    findings = analyze_log(log, **read)
    found = {"cause": find_cause(findings), "damage": find_damage(findings), "removal": find_removal(findings)}
    return " ".join(name for name, finding in found.items() if finding is not None)


EXPIRED, FULL, SERVES = "tls: certificate has expired", "no space left on device", "ready to serve client requests"
DENIED, REFUSED = '"error":"open /var/lib/etcd/x: permission denied"', '"error":"remote error: tls: bad certificate"'
NO_WAL = '"msg":"failed to read WAL, cannot be repaired","error":'
FAULT = ["panic: runtime error: invalid memory address or nil pointer dereference", "goroutine 1 [running]:"]
RESTARTS = '"msg":"restarting local member","cluster-id":"{0}","local-member-id":"{0}","commit-index":0'.format
APPLIES = '{"msg":"apply request took too long","took":"3s",'


@pytest.mark.parametrize(
    ("log", "code", "for_a_recovery"),
    [
        pytest.param([DENIED, SERVES], "", "", id="a start that came to serve went past it"),
        pytest.param([SERVES, DENIED], "permission", "cause", id="what it says after that is another matter"),
        pytest.param(
            ['"msg":"unrecognized environment variable","environment-variable":"ETCD_PORT=1"'],
            "",
            "",
            id="a variable is unknown",
        ),
        pytest.param(
            ['"msg":"failed to detect default host","error":"open /proc/net/route: no such file or directory"'],
            "",
            "",
            id="no route is known",
        ),
        pytest.param(
            ["panic: freepages: failed to get all reachable pages (page 91)"],
            "database_damaged",
            "damage",
            id="free pages",
        ),
        pytest.param(
            ["panic: assertion failed: Page expected to be: 3, but self identifies as 0"],
            "database_damaged",
            "damage",
            id="a page",
        ),
        pytest.param(
            ["failed to read WAL, cannot be repaired: wal: crc mismatch"], "wal_damaged", "damage", id="a checksum"
        ),
        pytest.param(
            ["tocommit(107) is out of range [lastIndex(101)]. Was the raft log corrupted"],
            "wal_damaged",
            "damage",
            id="lost entries",
        ),
        pytest.param(
            ["failed to recover v3 backend from snapshot: failed to find"],
            "snapshot_missing",
            "damage",
            id="a lost database",
        ),
        pytest.param(
            ["the member has been permanently removed from the cluster"],
            "removed",
            "removal",
            id="removal is its own clue",
        ),
        pytest.param([f'{NO_WAL}"{FULL}"'], "disk_full", "cause", id="a WAL that needs room is not damaged"),
        pytest.param(
            [f"etcdserver: read wal error ({FULL}) and cannot be repaired"], "disk_full", "cause", id="nor on 3.4"
        ),
        pytest.param(
            [f'"msg":"failed to open WAL",{DENIED}'], "permission", "cause", id="nor one that may not be read"
        ),
        pytest.param(
            ["fatal error: runtime: out of memory", "go.etcd.io/bbolt.(*DB).freepages(0xc0)"],
            "memory",
            "",
            id="what threads were at",
        ),
        pytest.param(
            ['"msg":"failed to read a snap file","error":"snap: crc mismatch"'],
            "",
            "",
            id="a snapshot file that etcd puts aside",
        ),
        pytest.param(
            [REFUSED] * 2, "certificate_authority", "cause", id="the other side has one alert for every reason"
        ),
        pytest.param(
            [*[REFUSED] * 2, "x509: certificate has expired"], "certificate_expired", "cause", id="so the reason counts"
        ),
        pytest.param(
            [RESTARTS("0"), *FAULT], "wal_damaged", "damage", id="3.7 ends in a memory fault where its WAL names nobody"
        ),
        pytest.param([RESTARTS("0b3e70b5d04d8ba0"), *FAULT], "", "", id="any other may be a fault of the program"),
        pytest.param([APPLIES + '"response":"size:5"}'] * 9, "slow_disk", "", id="slow writes"),
        pytest.param(
            [APPLIES + '"prefix":"read-only range ","error":"context canceled"}'] * 9,
            "",
            "",
            id="reads that wait for a quorum",
        ),
        pytest.param(
            ['{"msg":"waiting for ReadIndex response took too long, retrying"}'] * 9, "", "", id="or for their index"
        ),
        pytest.param(
            ['read-only range request "k" with result "error:context canceled" took too long (3s)'] * 9,
            "",
            "",
            id="also on 3.4",
        ),
    ],
)
def test_log_is_read(log: list[str], code: str, for_a_recovery: str) -> None:
    """A cause keeps a member from being started and damage has it replaced, so each must be one."""
    assert codes(log) == ([f"log.{code}"] if code else [])
    assert meaning(log) == for_a_recovery
    assert code or analyze_log(log) == ()


@pytest.mark.parametrize(
    "boundary",
    ['"msg":"starting an etcd server"', '"msg":"received signal; shutting down"', "I | etcdmain: etcd Version: 3.4.23"],
)
def test_what_was_said_before_the_last_start_or_stop_counts_no_more(boundary: str) -> None:
    """Somebody renewed the certificate, or simply stopped it: it can be started."""
    assert analyze_log([EXPIRED, boundary, "stopped serving"]) == ()
    assert len(analyze_log([boundary, EXPIRED])) == 1


def test_last_cause_counts_and_lines_are_shown_short_and_as_one() -> None:
    """zap puts tabs between its fields, and errors of several parts are written into JSON with their breaks."""
    found = find_cause(analyze_log([FULL, "started", EXPIRED]))
    [long], [broken] = analyze_log([SERVES, f"{FULL} {'x' * 10_000}"]), analyze_log([f"warn\t2 errors:\\n\\t* {FULL}"])

    assert found is not None
    assert found.cause is Cause.CERTIFICATE_EXPIRED
    assert len(long.line) <= 300
    assert broken.line == f"warn 2 errors: * {FULL}"


def test_end_of_a_log_is_the_lines_that_tell_why() -> None:
    """A panic's own words lie above its trace; where nothing is known to tell, the last lines are shown."""
    trace = ["panic: freepages: failed to get all reachable pages", "goroutine 84 [running]:", *["  at x"] * 40]

    assert format_log_excerpt(trace) == "\nThe log ends with:\n> panic: freepages: failed to get all reachable pages"
    crash = ["ready", "panic: runtime error: invalid memory address", "", "goroutine 1 [running]:", *["  at x"] * 40]
    assert format_log_excerpt(crash).startswith("\nThe log ends with:\n> panic: runtime error")
    assert format_log_excerpt(["one", "two"]) == "\nThe log ends with:\n> one\n> two"
    assert format_log_excerpt([]) == ""


def test_summaries_go_on_after_the_words_before_them() -> None:
    """Each summary follows "the etcd log shows that", so it starts with its own subject."""
    subjects = {"a", "an", "the", "this", "disk", "access", "--initial-cluster"}
    assert {cause.summary.split()[0] for cause in CAUSES} <= subjects
    assert not [cause.name for cause in CAUSES if re.search("etcd log|says|shows|reports", cause.summary)]


def test_log_lines_in_a_hint_are_not_commands() -> None:
    assert hint_commands(format_log_excerpt(["  etcd-dr health", "two"])) == []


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
    """From etcd 3.6 on none logs that it is disarmed, which follows a defragmentation."""
    assert codes([raised]) == codes([disarmed, raised]) == ["log.quota"]
    assert codes([raised, disarmed]) == []
    assert (meaning([disarmed, raised]), meaning([raised, disarmed])) == ("cause", "")


_OWN = '"cluster-id":"c1","local-member-id":"a1"'


@pytest.mark.parametrize(
    "told",
    [
        f'"msg":"added member",{_OWN},"added-peer-id":"a1","added-peer-is-learner":true',
        f'{_OWN},"recovered-remote-peer-id":"a1","recovered-remote-peer-is-learner":true',
    ],
)
@pytest.mark.parametrize(
    "over",
    [
        "a1 switched to configuration voters=(161 178)",
        "a1 switched to configuration voters=(a1 b2)",
        f'"msg":"promote member",{_OWN},"promoted-member-id":"a1"',
        f'"msg":"ignore already promoted member",{_OWN}',
        '"msg":"server error","error":"the member has been permanently removed from the cluster"',
    ],
)
def test_learner_is_one_until_it_is_promoted_or_removed(told: str, over: str) -> None:
    assert codes([told]) == ["log.learner"]
    assert "log.learner" not in codes([told, over])


@pytest.mark.parametrize(
    "line",
    [
        f'"msg":"added member",{_OWN},"added-peer-id":"b2","added-peer-is-learner":true',
        f'"msg":"promote member",{_OWN},"promoted-member-id":"b2"',
        "a1 switched to configuration voters=(c3) learners=(a1 b2)",
    ],
)
def test_other_learners_change_nothing(line: str) -> None:
    """A voter logs them, too, and a learner stays one."""
    own = f'"msg":"added member",{_OWN},"added-peer-id":"a1","added-peer-is-learner":true'

    assert codes([line]) == []
    assert codes([own, line]) == ["log.learner"]


NOW = datetime(2026, 8, 20, 12, tzinfo=UTC)
ENDED, LATER = '"error":"x509: certificate has expired or is not yet valid"', '"msg":"compacted Raft logs"'
BROKEN = '"msg":"panic: freepages: failed to get all reachable pages"'


def at(minutes_ago: float, said: str) -> str:
    """A line as etcd writes it, by the clock of its node."""
    return f'{{"level":"warn","ts":"{(NOW - timedelta(minutes=minutes_ago)).isoformat()}",{said}}}'


@pytest.mark.parametrize(
    ("log", "runs", "code", "for_a_recovery"),
    [
        pytest.param([at(2, ENDED)], True, "certificate_expired", "cause", id="a cause counts while it is said again"),
        pytest.param([at(20, ENDED)], True, "", "", id="not after that"),
        pytest.param([at(20, ENDED), at(0, LATER)], True, "", "", id="whatever else is said"),
        pytest.param(
            [at(20, ENDED)], False, "certificate_expired", "cause", id="the last words of one that ended stand"
        ),
        pytest.param(
            [at(9000, LATER), at(8990, ENDED), "goroutine 1 [running]:"],
            False,
            "certificate_expired",
            "cause",
            id="for days",
        ),
        pytest.param([at(9000, ENDED), at(8000, LATER)], False, "", "", id="but not what it said long before them"),
        pytest.param(
            [at(9000, BROKEN), at(1, LATER)], True, "database_damaged", "damage", id="silence heals no damage"
        ),
        pytest.param([at(9000, BROKEN), at(1, LATER)], False, "database_damaged", "damage", id="nor does an end"),
        pytest.param(
            [at(9000, '"msg":"alarm raised","alarm":"NOSPACE"')], True, "quota", "cause", id="an alarm is said once"
        ),
    ],
)
def test_age_of_a_line_counts(log: list[str], runs: bool, code: str, for_a_recovery: str) -> None:
    assert codes(log, read_at=NOW, is_running=runs) == ([f"log.{code}"] if code else [])
    assert meaning(log, read_at=NOW, is_running=runs) == for_a_recovery
