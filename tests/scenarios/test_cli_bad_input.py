"""Invalid input produces a clear error and the correct exit status, without a traceback."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from builders.command_line import CommandLine, CommandResult
from fakes.backup_files import snapshot_bytes
from fakes.loopback import closed_port

CONFIG = """
clusters: [{name: prod, store: here, etcd: {endpoints: ["http://127.0.0.1:1"]}}]
stores: [{name: here, directory: {path: %s}}]
encryption: {enabled: false}
"""

RECIPIENT = "age1zz2gkz8jlxxk46fkmndsvzg2n3yv07668dytmh996k4lvd8a9ezqxj9tw2"


FILES = {
    "text.db": "not a database\n",
    "empty.db": "",
    "key": "not a key\n",
    "misspelled.yaml": "clusters: []\nretension: {}\n",
    "not.yaml": "a: [",
    "good.yaml": CONFIG,
    "hourly.yaml": CONFIG.replace("prod,", 'prod, schedule: {cron: "@hourly"},'),
    "cron.yaml": CONFIG.replace("prod,", 'prod, schedule: {cron: "61 * * * *"},'),
    "duration.yaml": CONFIG.replace("prod,", "prod, snapshot: {stall_timeout: 30},"),
    "jitter.yaml": CONFIG.replace("prod,", 'prod, schedule: {cron: "@hourly", jitter: 2h},'),
    "empty.yaml": CONFIG.replace('["http://127.0.0.1:1"]', "[]"),
    "no-store.yaml": CONFIG.replace("store: here, ", ""),
}


@pytest.fixture
def cli(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> CommandLine:
    monkeypatch.chdir(tmp_path)
    Path("etcd.db").write_bytes(snapshot_bytes())
    for name, text in FILES.items():
        Path(name).write_text(text.replace("%s", str(tmp_path / "store")))
    return CommandLine(tmp_path)


def assert_clear_error(result: CommandResult, *, status: int, message: str) -> None:
    assert result.status == status, result.err
    assert message.lower() in result.err.lower()
    assert result.err.splitlines()[0].startswith("error: ")
    assert not any(text in result.err for text in ("Traceback", "a bug in etcd-dr", "hunter2"))
    assert result.out == ""


CASES = [
    # the configuration file
    ("--config missing.yaml snapshot list", 78, "missing.yaml"),
    ("--config . snapshot list", 78, "is a directory"),
    ("--config misspelled.yaml snapshot list", 78, "retension"),
    ("--config not.yaml snapshot list", 78, "invalid YAML"),
    ("--config etcd.db snapshot list", 78, "is not UTF-8"),
    ("--config cron.yaml snapshot list", 78, "schedule.cron"),
    ("--config duration.yaml snapshot list", 78, "has no unit"),
    ("--config jitter.yaml snapshot list", 78, "2h"),
    ("--config empty.yaml snapshot list", 78, "must have at least 1 entry"),
    ("--config no-store.yaml snapshot list", 78, "store is required"),
    ("--config good.yaml --cluster lab snapshot list", 64, "cluster lab"),
    ("--config good.yaml --cluster ../.. snapshot list", 64, "a cluster name must consist of"),
    # the store
    ("snapshot list", 78, "no store is configured"),
    ("snapshot list --store nowhere", 78, "./nowhere does not exist"),
    ("snapshot list --store etcd.db", 78, "etcd.db: the store path is a file"),
    ("snapshot list --store ftp://host/x", 64, "'ftp'"),
    ("snapshot list --store s3://", 64, "s3://bucket"),
    ("snapshot list --store s3://key:secret@bucket", 64, "must not contain credentials"),
    ("snapshot list --store s3://bucket?acl=public", 64, "unknown URL parameter: acl"),
    # selectors
    ("snapshot show --store store", 66, "no complete snapshot was found"),
    ("snapshot show nonsense! --store store", 64, "expected a snapshot ID"),
    ("snapshot show abc --store store", 64, "too short"),
    ("snapshot show 20260820T030000Z-0123456789ab --store store", 66, "no snapshot ID starts with"),
    ("snapshot show latest-verified --store store", 66, "no complete snapshot was found"),
    ("snapshot show --at whenever --store store", 64, "invalid time format"),
    ("snapshot show --at 2026-08-20T03:00:00Z --store store", 66, "no snapshot was taken"),
    ("snapshot show --revision -1 --store store", 64, "--revision"),
    ("snapshot show --revision 7 --store store", 66, "no snapshot was taken at or before revision 7"),
    ("snapshot show latest --revision 7 --store store", 64, "cannot be used together"),
    ("snapshot delete --yes --store store", 64, "no snapshot was specified"),
    ("snapshot verify --all --store store", 66, "no complete snapshot was found"),
    ("snapshot verify --all latest --store store", 64, "--all"),
    ("snapshot verify --level certain --store store", 64, "--level"),
    ("snapshot download --store store --to x.db", 66, "no complete snapshot was found"),
    # retention
    ("snapshot prune --keep-within soon --store store", 64, "keep_within"),
    ("snapshot prune --keep-within 6m --store store", 64, "180d or 6min"),
    ("--config hourly.yaml snapshot prune --keep-within 6min", 64, "1h"),
    ("snapshot prune --keep-daily yes --store store", 64, "--keep-daily"),
    ("snapshot prune --keep-last -1 --store store", 64, "--keep-last"),
    # files
    ("snapshot status missing.db", 66, "missing.db"),
    ("snapshot status store", 66, "found no etcd snapshot"),
    ("snapshot status text.db", 65, "text"),
    ("snapshot status empty.db", 65, "empty"),
    ("snapshot verify ./missing.db", 66, "cannot read the file"),
    ("snapshot import missing.db --no-encryption --store store", 66, "cannot read the file"),
    ("snapshot import text.db --no-encryption --store store", 65, "text"),
    ("snapshot import --no-encryption --store store", 64, "no file was specified"),
    ("snapshot import etcd.db --label nonsense --no-encryption --store store", 64, "expected KEY=VALUE"),
    ("snapshot import etcd.db --taken-at 2099-01-01T00:00:00Z --no-encryption --store store", 64, "is in the future"),
    ("snapshot import etcd.db --taken-at soon --no-encryption --store store", 64, "invalid time format"),
    # keys
    ("snapshot import etcd.db --store store", 78, "no recipient is configured"),
    ("snapshot import etcd.db --recipient age1nonsense --store store", 78, "invalid or unsupported recipient"),
    ("snapshot import etcd.db --recipients-file missing --store store", 66, "cannot read the file"),
    ("snapshot import etcd.db --recipients-file key --store store", 78, "invalid or unsupported recipient"),
    (
        f"snapshot import etcd.db --recipient {RECIPIENT} --no-encryption --store store",
        64,
        "cannot be combined with --recipient",
    ),
    ("snapshot status etcd.db --identity missing", 66, "missing"),
    ("snapshot status etcd.db --identity key", 78, "invalid or unsupported age identity"),
    ("snapshot verify --identity missing --store store", 66, "missing: cannot read the file"),
    ("drill run --identity missing --store store", 66, "missing: cannot read the file"),
    # etcd
    ("snapshot save --no-encryption --store store", 78, "--endpoints"),
    ("members", 78, "--endpoints"),
    ("members --endpoints http://127.0.0.1", 64, "use http://127.0.0.1:2379"),
    ("members --endpoints https://h:1 --cert key", 64, "cert and key must be specified together"),
    ("members --endpoints https://127.0.0.1:1 --cacert missing", 78, "missing"),
    ("members --endpoints https://127.0.0.1:1 --cacert text.db", 78, "text.db"),
    ("members --endpoints https://127.0.0.1:1 --cert text.db --key key", 78, "text.db"),
    ("members --endpoints http://h:1 --user root:hunter2", 64, "is visible to every user"),
    ("members --endpoints http://h:1 --user root --password-file missing", 78, "missing"),
    ("snapshot save --endpoints http://h:1 --no-encryption store", 64, "is a directory"),
    ("snapshot save --endpoints http://h:1 --no-encryption etcd.db", 73, "already exists"),
    ("snapshot save --endpoints http://h:1 --no-encryption nowhere/x.db", 66, "cannot write to the directory"),
    ("snapshot save --endpoints http://h:1 --store nowhere --no-encryption", 78, "./nowhere does not exist"),
    (
        "members --endpoints http://h:1 --dial-timeout 5",
        64,
        "--dial-timeout: invalid duration '5'; use a value such as",
    ),
    ("members --endpoints http://h:1 --command-timeout 5", 64, "--command-timeout: invalid duration '5'; use a"),
    # `status health` follows the Nagios plugin convention, in which status 3 means "unknown"
    ("health", 3, "--endpoints"),
    ("health --config misspelled.yaml", 3, "is not a known key"),
    ("health --nonsense", 3, "no such option"),
    ("health --endpoints http://127.0.0.1:1 --watch --interval soon", 3, "invalid duration"),
    ("health --endpoints http://127.0.0.1:1 --watch --interval 0s", 3, "longer than 0 s"),
    # other commands
    ("docs no-such-page", 64, "etcd-dr docs"),
    ("operator", 78, "no configuration file was found"),
    ("operator --config misspelled.yaml", 78, "is not a known key"),
    ("operator --config good.yaml --store store", 64, "the operator does not accept --store"),
    ("demo --etcd-dir .", 69, "etcdctl"),
]


@pytest.mark.parametrize(("command_line", "status", "message"), CASES, ids=[case[0] for case in CASES])
def test_invalid_input_produces_a_clear_error(cli: CommandLine, command_line: str, status: int, message: str) -> None:
    assert_clear_error(cli(*command_line.split()), status=status, message=message)


def test_demo_rejects_json_output(cli: CommandLine) -> None:
    result = cli("demo", "-o", "json")

    assert result.status == 64
    assert result.error["code"] == "usage"


def test_reports_members_that_refuse_connections(cli: CommandLine) -> None:
    """This is an error for `snapshot save`, but a regular result for `members` and `status health`."""
    with closed_port() as port:
        endpoints = ("--endpoints", f"127.0.0.1:{port}")
        saved = cli("snapshot", "save", *endpoints, "--no-encryption", "--log-level", "error", "--store", cli.store)
        members = cli("members", *endpoints)
        health = cli("health", *endpoints, "-o", "json")

    assert_clear_error(saved, status=69, message="refused")
    assert "etcd-dr status health" in saved.err
    assert members.status == 69
    assert "connection refused" in members.out
    assert health.document["quorum"]["verdict"] == "cannot-tell"
    assert health.status == health.document["exit_status"] in (2, 3)


@pytest.mark.skipif(
    os.geteuid() == 0 and not shutil.which("setpriv"),
    reason="root ignores file permissions, and setpriv is not installed",
)
@pytest.mark.parametrize(
    ("unreadable", "command_line", "status"),
    [
        pytest.param("good.yaml", "--config good.yaml snapshot list", 78, id="the configuration"),
        pytest.param("etcd.db", "snapshot status etcd.db", 66, id="a snapshot"),
        pytest.param(
            "key", "snapshot status etcd.db --identity key", 66, marks=pytest.mark.suite("integration"), id="a key"
        ),
        pytest.param(
            "store", "snapshot list --store store", 77, marks=pytest.mark.suite("integration"), id="the store"
        ),
        pytest.param("store", "upgrade check --to 3.6 --from store/member/snap/db", 3, id="a data directory"),
    ],
)
def test_permission_error_includes_the_path(cli: CommandLine, unreadable: str, command_line: str, status: int) -> None:
    drop_privileges = ["setpriv", "--bounding-set=-dac_override,-dac_read_search"] if os.geteuid() == 0 else []
    command = [*drop_privileges, sys.executable, "-m", "etcd_dr.cli", *command_line.split()]
    Path(unreadable).chmod(0)

    result = subprocess.run(command, capture_output=True, text=True, check=False)

    Path(unreadable).chmod(0o700)
    assert_clear_error(
        CommandResult(result.returncode, result.stdout, result.stderr), status=status, message=unreadable
    )


def test_import_warns_if_the_prefix_has_no_files(cli: CommandLine) -> None:
    result = cli("snapshot", "import", "--object", "misspelled/", "--no-encryption", "--store", cli.store)

    assert result.status == 0
    assert "nothing was imported" in result.err
