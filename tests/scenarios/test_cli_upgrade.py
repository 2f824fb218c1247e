"""The `upgrade` commands against a fake cluster. Every command that the output suggests is also validated."""

from __future__ import annotations

import json
import os
import re
import shlex
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

import pytest

from builders.command_line import CommandLine, CommandResult
from builders.environment import FakeEnvironment
from etcd_dr.domain.cluster import Alarm
from etcd_dr.errors import EtcdError
from fakes.backup_files import snapshot_bytes
from fakes.data_directory import FakeDataDirectory
from fakes.etcd import FakeCluster
from fakes.observations import member_list_entry
from fakes.served_etcd import serve_cluster
from real.slow_machine import LONG_ETCD_TIMEOUTS, LONG_HEALTH_TIMEOUTS
from scenarios.documented_json import differences, examples

_COMMAND = re.compile(r"(?:^ {2,}|`)etcd-dr ([a-z][^`\"\n]*)", re.MULTILINE)
"""A command on an indented line of a hint, or in backticks."""


class UpgradeCommands:
    """Runs `etcd-dr upgrade` commands against a fake cluster, which it serves on real sockets."""

    def __init__(self, cli: CommandLine, cluster: FakeCluster, stack: ExitStack) -> None:
        self.cli = cli
        self.cluster = cluster
        self._stack = stack
        self._validated_commands: set[str] = set()
        self._is_served = False

    def __call__(self, *arguments: object, has_store: bool = True) -> CommandResult:
        """Run a command with the cluster's endpoints. Members that are stopped before the first call stay down."""
        if not self._is_served:
            self._stack.enter_context(serve_cluster(self.cluster))
            self._is_served = True
        store = ("--store", self.cli.store) if has_store else ()
        return self.offline(*arguments, "--endpoints", ",".join(self.cluster.endpoints), *store)

    def keep_rollback_snapshot(self) -> CommandResult:
        return self("check", "--to", "3.6", "--pin-snapshot", "--no-encryption", "-o", "json")

    def offline(self, *arguments: object) -> CommandResult:
        """Run a command without adding endpoints or a store."""
        result = self.cli("upgrade", *arguments)
        assert not re.search("Traceback|a bug in etcd-dr", result.out + result.err)
        # A JSON document has its line breaks escaped. --help succeeds only if the command and its options are valid.
        for command in _COMMAND.findall((result.out + result.err).replace("\\n", "\n")):
            if command not in self._validated_commands:
                self._validated_commands.add(command)
                assert self.cli(*shlex.split(re.sub(r"--to \S+", "--to 3.6", command)), "--help").status == 0, command
        return result


@pytest.fixture
def env(tmp_path: Path) -> FakeEnvironment:
    """A cluster that runs etcd 3.5.36, and whose database has the correct member list."""
    env = FakeEnvironment(tmp_path, keys=20)
    env.set_database(replace(env.database, members=tuple(member.list_entry for member in env.cluster.members)))
    for member in env.cluster.members:
        member.version = "3.5.36"
    return env


@pytest.fixture
def upgrade(env: FakeEnvironment, tmp_path: Path) -> Iterator[UpgradeCommands]:
    with ExitStack() as stack:
        yield UpgradeCommands(CommandLine(tmp_path), env.cluster, stack)


def complete_upgrade_to_3_6(cluster: FakeCluster) -> None:
    for member in cluster.members:
        member.version = "3.6.17"
        member.storage_version = "3.6.0"


def available_paths(result: CommandResult) -> list[str]:
    return [path["name"] for path in result.document["ways"] if path["is_open"]]


def finding_codes(result: CommandResult) -> set[str]:
    return {finding["code"] for finding in result.document["findings"]}


def test_rollback_snapshot_is_available_during_and_after_an_upgrade(upgrade: UpgradeCommands) -> None:
    before = upgrade("check", "--to", "3.6", "-o", "json")
    kept = upgrade.keep_rollback_snapshot()
    upgrade.cluster["m1"].version = "3.6.17"
    upgrade.cluster["m1"].storage_version = "3.5.0"
    partial_status = upgrade("status", "-o", "json")
    partial_rollback = upgrade("back", "-o", "json")
    store_down = upgrade("status", "-o", "json", "--store", upgrade.cli.directory / "nowhere", has_store=False)
    complete_upgrade_to_3_6(upgrade.cluster)
    final_status = upgrade("status", "-o", "json")
    rollback = upgrade("back", "-o", "json")

    assert before.status == 3
    assert finding_codes(before) == {"upgrade.no_way_back"}
    assert before.document["way_back"] is None
    assert finding_codes(kept) == set()
    for name, result in (
        ("upgrade check", kept),
        ("upgrade status", partial_status),
        ("upgrade rollback-plan", partial_rollback),
    ):
        assert list(differences(examples()[name], result.document)) == []
    snapshot_id = kept.document["way_back"]["snapshot"]
    assert partial_status.document["stage"] == "under-way"
    assert partial_status.document["back_to"] == "3.5"
    assert available_paths(partial_rollback) == ["old-program", "snapshot"]
    assert final_status.status == 0
    assert final_status.document["stage"] == "settled"
    assert final_status.document["back_to"] == "3.5"
    assert available_paths(rollback) == ["downgrade", "snapshot"]
    assert rollback.document["kept_snapshot"]["id"] == snapshot_id
    assert upgrade.cli("snapshot", "show", snapshot_id, "--store", upgrade.cli.store, "-o", "json").document["pin"]
    assert store_down.status == 0
    assert store_down.document["stage"] == "under-way"
    assert "etcd-dr snapshot unpin" in upgrade("status").out
    offline = upgrade.offline("check", "--to", "3.6", "--from", snapshot_id, "--store", upgrade.cli.store, "-o", "json")
    assert offline.document["running"] == "3.5.36"
    assert offline.document["findings"] == []

    upgrade.cluster["m2"].hangs = True
    output = upgrade("back").out
    assert "last resort" in output
    assert "RECOMMENDED" not in output, "restoring the snapshot discards later writes"


def test_recommends_a_downgrade_unless_etcd_rejects_it(upgrade: UpgradeCommands) -> None:
    complete_upgrade_to_3_6(upgrade.cluster)

    status = upgrade("status")
    rollback = upgrade("back", "--to", "3.5")
    check = upgrade("check", "--to", "3.7")

    assert status.status == 0
    assert rollback.status == 0
    assert check.status == 3
    assert rollback.out.count("RECOMMENDED") == 1
    assert "from etcd 3.6.17 to etcd 3.7" in check.out

    for member in upgrade.cluster.members:
        member.errors["validate_downgrade"] = EtcdError("etcdserver: cluster has a downgrade job in progress")
    rejected = upgrade("back", "--to", "3.5", "-o", "json")
    assert rejected.status == 1
    assert available_paths(rejected) == []
    assert "downgrade job in progress" in rejected.document["ways"][1]["reason"]


def test_reports_an_unreachable_cluster_and_still_offers_a_lossless_rollback(upgrade: UpgradeCommands) -> None:
    for member in upgrade.cluster.members:
        member.stop()

    check = upgrade("check", "--to", "3.6", "-o", "json")
    status = upgrade("status", "-o", "json")
    without_version = upgrade("back", "-o", "json")
    with_version = upgrade("back", "--to", "3.5", "-o", "json")

    assert check.status == 3
    assert check.error["code"] == "etcd.no_usable_member"
    assert status.status == 1
    assert status.document["stage"] == "unknown"
    assert without_version.status == 64
    assert without_version.error["code"] == "usage"
    assert with_version.status == 0
    assert available_paths(with_version) == ["old-program"]


def test_offers_the_old_version_if_the_first_upgraded_member_fails(upgrade: UpgradeCommands) -> None:
    """The rollback snapshot identifies the old version, so the output must not suggest unpinning it."""
    assert "rollback snapshot: " in upgrade("check", "--to", "3.6", "--pin-snapshot", "--no-encryption").out
    initial_status = upgrade("status")
    upgrade.cluster["m1"].hangs = True

    status = upgrade("status")
    rollback = upgrade("back", "-o", "json")

    assert "unpin" not in initial_status.out + status.out
    assert rollback.document["back_to"] == "3.5"
    assert available_paths(rollback) == ["old-program", "snapshot"]
    error_without_store = upgrade("back", "-o", "json", has_store=False).error
    assert error_without_store["code"] == "usage"
    assert "--to 3.5\n" in error_without_store["next_step"]

    for member in upgrade.cluster.members:  # A restore assigns IDs that are not in the rollback snapshot.
        member.id += 1
    assert upgrade("status", "-o", "json").document["returned_members"] == {}


@pytest.mark.parametrize("command", ["status", "back"])
def test_members_that_deny_access_are_not_reported_as_down(upgrade: UpgradeCommands, command: str) -> None:
    """The user might otherwise stop a working cluster."""
    for member in upgrade.cluster.members:
        member.denies = True

    rejected = upgrade(command, "-o", "json")

    assert rejected.status == 77
    assert rejected.error["code"] == "etcd.denied"


def test_target_version_in_the_wrong_direction_suggests_the_other_command(upgrade: UpgradeCommands) -> None:
    older = upgrade("check", "--to", "3.4")
    patch = upgrade("check", "--to", "3.5.1")
    newer = upgrade("back", "--to", "3.6")

    assert older.status == 3
    assert patch.status == 3
    assert newer.status == 64
    assert "upgrade rollback-plan" in older.err
    assert "upgrade rollback-plan" in patch.err
    assert "upgrade check" in newer.err


def test_keeps_no_snapshot_while_a_finding_blocks_the_upgrade(upgrade: UpgradeCommands, env: FakeEnvironment) -> None:
    """A rollback to that snapshot would reintroduce the problem."""
    env.set_database(replace(env.database, members=(*env.database.members, member_list_entry("m9"))))

    check = upgrade("check", "--to", "3.6", "-o", "json")
    rejected = upgrade.keep_rollback_snapshot()

    assert check.status == 2
    assert finding_codes(check) == {"members.removed_in_database", "upgrade.no_way_back"}
    assert rejected.status == 3
    assert rejected.error["code"] == "usage"
    assert "members.removed_in_database" in rejected.err
    assert upgrade.cli("snapshot", "list", "--store", upgrade.cli.store, "-o", "json").document["snapshots"] == []


@pytest.mark.parametrize("store", ["", "nowhere", "file"])
def test_keep_requires_a_usable_store_before_it_downloads_databases(upgrade: UpgradeCommands, store: str) -> None:
    """Databases can be several gigabytes. Without --pin-snapshot, an unusable store is only listed as not checked."""
    (upgrade.cli.directory / "file").touch()
    store_flags = ("--store", upgrade.cli.directory / store) if store else ()

    rejected = upgrade("check", "--to", "3.6", "--pin-snapshot", *store_flags, has_store=False)
    called_methods = [method for _, method in upgrade.cluster.calls]
    check = upgrade("check", "--to", "3.6", "-o", "json", *store_flags, has_store=False)

    assert rejected.status == 3
    assert rejected.err.startswith("error: --pin-snapshot: ")
    assert "snapshot" not in called_methods
    assert check.status == 3
    assert finding_codes(check) == set()
    assert ("the store" in {skipped["what"] for skipped in check.document["not_looked_at"]}) is bool(store)


def test_active_alarm_blocks_the_upgrade(upgrade: UpgradeCommands) -> None:
    upgrade.cluster.raised_alarms.append(Alarm(upgrade.cluster["m1"].id, "NOSPACE"))

    result = upgrade("check", "--to", "3.6", "-o", "json", has_store=False)

    assert result.status == 2
    assert finding_codes(result) == {"upgrade.cluster_unwell"}


def test_skips_a_database_that_exceeds_the_scratch_space(upgrade: UpgradeCommands) -> None:
    """The check may need the entire file. If it runs on a node, exhausting the space would stop the local etcd."""
    upgrade.cli.environment |= {"ETCD_DR_SCRATCH": "false", "ETCD_DR_SCRATCH_MEMORY_BYTES": "1000"}

    result = upgrade("check", "--to", "3.6", "-o", "json", has_store=False)

    [reason] = {skipped["reason"] for skipped in result.document["not_looked_at"] if skipped["what"] == "database"}
    assert "too large to keep in memory" in reason


@pytest.fixture
def files(upgrade: UpgradeCommands) -> Path:
    """A directory with valid and invalid sources for --from."""
    directory = upgrade.cli.directory
    body = snapshot_bytes(20)[:-32]
    for name, content in {
        "etcd": snapshot_bytes(20),
        "truncated": body[:5000],
        "text": b"no database",
        "empty": b"",
    }.items():
        (directory / f"{name}.db").write_bytes(content)
    (directory / "empty").mkdir()
    (directory / "database-only" / "member" / "snap").mkdir(parents=True)
    (directory / "database-only" / "member" / "snap" / "db").write_bytes(body)
    for name in ("member", "truncated"):
        FakeDataDirectory(directory / name).write((b"/a", b"1"))
    os.truncate(directory / "truncated" / "member" / "snap" / "db", 5000)
    return directory


@pytest.mark.parametrize(
    ("name", "code", "hint"),
    [
        pytest.param("missing.db", "file.unreadable", "", id="missing file"),
        pytest.param("text.db", "snapshot.unsupported_format", "", id="text file"),
        pytest.param("empty.db", "snapshot.unsupported_format", "", id="empty file"),
        pytest.param("truncated.db", "snapshot.damaged", "", id="truncated file"),
        pytest.param("empty", "file.unreadable", "", id="empty directory"),
        pytest.param("database-only", "snapshot.unsupported_format", "", id="data directory with only a database"),
        pytest.param(
            "truncated", "snapshot.damaged", "etcd-dr snapshot status", id="data directory with a truncated database"
        ),
    ],
)
def test_invalid_source_is_rejected_with_a_hint(
    upgrade: UpgradeCommands, files: Path, name: str, code: str, hint: str
) -> None:
    result = upgrade.offline("check", "--to", "3.6", "--from", files / name, "-o", "json")

    assert result.status == 3
    assert result.out == ""
    assert result.error["code"] == code
    assert hint in result.error["next_step"] != ""


@pytest.mark.parametrize(
    ("name", "inspected"),
    [
        pytest.param("etcd.db", ["database"], id="file"),
        pytest.param("member", ["database", "raft snapshot", "log"], id="directory"),
    ],
)
def test_offline_check_lists_the_inspected_parts(
    upgrade: UpgradeCommands, files: Path, name: str, inspected: list[str]
) -> None:
    """Only the minor version can be determined from the files."""
    result = upgrade.offline("check", "--to", "3.6", "--from", files / name, "-o", "json")

    assert result.status == 3
    assert result.document["running"] == "3.5"
    assert result.document["findings"] == []
    assert [member["seen"] for member in result.document["members"]] == [inspected]


@pytest.mark.parametrize("selector", ["20260820T030000Z-0123456789ab", "latest", "nonsense!", ""])
def test_unknown_snapshot_suggests_listing_the_snapshots(upgrade: UpgradeCommands, selector: str) -> None:
    result = upgrade.offline("check", "--to", "3.6", "--from", selector, "--store", upgrade.cli.store)

    assert result.status == 3
    assert result.out == ""
    assert "etcd-dr snapshot list" in result.err


@pytest.mark.parametrize(
    ("command_line", "status", "message"),
    [
        ("check", 3, "--to"),
        ("check --to soon", 3, "--to soon"),
        ("check --to 3.6 --timeout soon", 3, "--timeout"),
        ("check --to 3.6 --timeout 0s", 3, "--timeout"),
        ("check --to 3.6 --from etcd.db --pin-snapshot", 3, "--pin-snapshot"),
        ("back --to 4.0", 64, "--to 4.0"),
        ("back --to soon", 64, "--to soon"),
        ("rehearse", 64, "--to"),
        ("rehearse --to 1.34", 64, "--to 1.34"),
        ("rehearse --to 3.6 --timeout 0s", 64, "--timeout"),
        ("rehearse --to 3.6", 69, "etcd 3.6 was not found"),
        ("status --to 3.6", 64, "--to"),
        ("now", 64, "now"),
    ],
)
def test_invalid_arguments_are_rejected_before_any_member_is_contacted(
    upgrade: UpgradeCommands, command_line: str, status: int, message: str
) -> None:
    result = upgrade(*command_line.split())

    assert result.status == status
    assert result.out == ""
    assert message in result.err
    assert upgrade.cluster.calls == []


def test_rollback_snapshot_is_copied_with_its_pin(upgrade: UpgradeCommands, tmp_path: Path) -> None:
    names = ("main", "offsite")
    for name in names:
        (tmp_path / name).mkdir()
    cluster = {
        "name": "prod",
        "etcd": {"endpoints": upgrade.cluster.endpoints, **LONG_ETCD_TIMEOUTS},
        "health": LONG_HEALTH_TIMEOUTS,
    }
    config = {
        "clusters": [{**cluster, "store": "main", "copies": [{"store": "offsite"}]}],
        "stores": [{"name": name, "directory": {"path": str(tmp_path / name)}} for name in names],
        "encryption": {"enabled": False},
    }
    (tmp_path / "etcd-dr.yaml").write_text(json.dumps(config))

    upgrade("check", "--to", "3.6", "--pin-snapshot", has_store=False)

    assert "rollback snapshot: " in upgrade("status", "--store", "offsite", has_store=False).out
