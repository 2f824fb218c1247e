"""Tests for the arguments, errors and hints of the `objects` commands."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from builders.command_line import CommandLine
from etcd_dr.errors import ConfigError, EtcdDrError, NoUsableMember, SnapshotNotFound, UsageError
from fakes.etcd_database import EtcdDatabase
from fakes.etcd_history import EtcdHistory
from fakes.objects import etcd_entry, snapshot_bytes_of

KUBECONFIG = """
apiVersion: v1
kind: Config
current-context: prod
contexts: [{name: prod, context: {cluster: prod, user: me}}]
clusters: [{name: prod, cluster: {server: "https://127.0.0.1:1"}}]
users: [{name: me, user: {token: abc}}]
"""


@pytest.fixture
def cli(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> CommandLine:
    """Return a CLI whose working directory has several database files.

    In etcd.db, the ConfigMap and the Secret `web` exist, and the ConfigMap `lost` was deleted.
    """
    monkeypatch.chdir(tmp_path)
    web = [etcd_entry("ConfigMap/web", uid="1", data={"x": "1"}), etcd_entry("Secret/web", uid="2", data={"x": "YQ=="})]
    lost = etcd_entry("ConfigMap/lost")
    namespaces = [etcd_entry(f"Namespace/{n}") for n in ("default", "kube-system", "shop")]
    files = {
        "etcd.db": [*web, lost, (lost[0], None)],
        "other.db": [(b"/service/lock", b"1"), (b"/service/lock", None)],
        "two.db": [etcd_entry("Widget/web", apiVersion=f"{group}.example/v1") for group in "ab"],
        "damaged.db": [*namespaces, (b"/registry/secrets/shop/db", b"k8s\x00 and then something else")],
    }
    for name, writes in files.items():
        history = EtcdHistory()
        for write in writes:
            history.transact([write])
        (tmp_path / name).write_bytes(snapshot_bytes_of(history))
    (tmp_path / "kubeconfig").write_text(KUBECONFIG)
    return CommandLine(tmp_path, {"KUBECONFIG": "/nonexistent/kubeconfig"})


@pytest.mark.parametrize(
    ("arguments", "error", "message"),
    [
        pytest.param(
            "restore cm/web --from etcd.db --kubeconfig kubeconfig --context test",
            UsageError,
            "--kube-context",
            id="--context is a Talos option",
        ),
        pytest.param(
            "restore -n shop --before-deletion --kubeconfig kubeconfig",
            NoUsableMember,
            "--endpoints",
            id="undo without a source",
        ),
        pytest.param(
            "diff cm/web --kubeconfig kubeconfig --endpoints http://127.0.0.1:1",
            UsageError,
            "--store",
            id="diff of the live state with itself",
        ),
        pytest.param(
            "list --deleted --from other.db",
            SnapshotNotFound,
            "no Kubernetes cluster",
            id="deletions in a database without Kubernetes",
        ),
        pytest.param("show widget/web --from two.db", UsageError, "widgets.b.example/web", id="ambiguous kind"),
    ],
)
def test_explains_why_a_command_cannot_run(
    cli: CommandLine, arguments: str, error: type[EtcdDrError], message: str
) -> None:
    result = cli("objects", *arguments.split())

    assert result.status == error.exit_status, result.err
    assert message in result.err


def test_hint_for_a_missing_kubeconfig_does_not_mention_the_operator(cli: CommandLine) -> None:
    result = cli("objects", "restore", "cm/web", "--from", "etcd.db")

    assert result.status == ConfigError.exit_status, result.err
    assert "--kubeconfig FILE" in result.err
    assert "operator" not in result.err


@pytest.mark.parametrize("arguments", ["history cm/web", "list --deleted", "show cm/web --revision 7"])
def test_missing_source_is_an_error_instead_of_an_empty_result(cli: CommandLine, arguments: str) -> None:
    result = cli("objects", *arguments.split())

    assert result.status == NoUsableMember.exit_status, result.err


def test_list_deleted_fails_for_a_namespace_without_deletions(cli: CommandLine) -> None:
    result = cli("objects", "list", "--deleted", "-n", "cart", "--from", "etcd.db")

    assert result.status == SnapshotNotFound.exit_status, result.err


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        pytest.param("--from other.db", "no Kubernetes objects found", id="database without Kubernetes"),
        pytest.param("-n shpo --from etcd.db -o json", "shop", id="misspelled namespace"),
    ],
)
def test_list_explains_an_empty_result(cli: CommandLine, arguments: str, message: str) -> None:
    result = cli("objects", "list", *arguments.split())

    assert result.status == 0, result.err
    assert message in result.err


@pytest.mark.parametrize(
    "scope",
    [
        pytest.param([], id="default"),
        pytest.param(["-n", "shop"], id="one namespace"),
        pytest.param(["-A"], id="all namespaces"),
    ],
)
def test_list_warns_about_an_unreadable_value(cli: CommandLine, scope: list[str]) -> None:
    """Without the warning, the object would appear to be deleted."""
    result = cli("objects", "list", *scope, "--from", "damaged.db")

    assert result.status == 0, result.err
    assert re.search(r"(?s)not contain a recognized Kubernetes object.*/registry/secrets/shop/db", result.err)
    assert "namespaces" not in result.err


def test_api_group_resolves_an_ambiguous_kind(cli: CommandLine) -> None:
    result = cli("objects", "show", "widgets.b.example/web", "--from", "two.db")

    assert result.status == 0, result.err


@pytest.mark.parametrize(
    ("option", "pattern"),
    [
        pytest.param(["--at", "2026-08-21"], "up to the present.*without --at", id="--at"),
        pytest.param(["--from", "latest"], "instead of a snapshot.*without --from", id="--from"),
        pytest.param(["-l", "app=web"], "labels.*without --selector", id="--selector"),
    ],
)
def test_since_rejects_a_conflicting_option(cli: CommandLine, option: list[str], pattern: str) -> None:
    result = cli("objects", "list", "--deleted", "--since", "3d", *option)

    assert result.status == UsageError.exit_status, result.err
    assert re.search(pattern, result.err, re.DOTALL), result.err


@pytest.mark.parametrize(
    ("arguments", "names"),
    [
        pytest.param("-n shop -n cart --kind cm", ["web"], id="-n several times"),
        pytest.param("-n cart -A --kind cm", ["web"], id="-A overrides -n"),
        pytest.param("-n cart --kind cm", [], id="another namespace"),
        pytest.param("-n shpo", [], id="unknown namespace"),
        pytest.param("--deleted", ["lost"], id="only deleted objects"),
    ],
)
def test_list_applies_filters(cli: CommandLine, arguments: str, names: list[str]) -> None:
    result = cli("objects", "list", *arguments.split(), "--from", "etcd.db", "-o", "json")

    assert [item["name"] for item in result.document["objects"]] == names


@pytest.mark.parametrize("arguments", ["cm/web", "cm web", "configmap web -n shop"])
def test_accepts_kind_and_name_as_one_or_two_arguments(cli: CommandLine, arguments: str) -> None:
    result = cli("objects", "show", *arguments.split(), "--from", "etcd.db", "-o", "json")

    assert result.status == 0
    assert result.document["data"] == {"x": "1"}


def test_show_warns_that_a_masked_secret_cannot_be_applied(cli: CommandLine) -> None:
    """The warning goes to standard error, because standard output may be piped to kubectl."""
    hidden = cli("objects", "show", "secret/web", "--from", "etcd.db")
    revealed = cli("objects", "show", "secret/web", "--from", "etcd.db", "--show-secrets")

    assert "--show-secrets" in hidden.err
    assert "--show-secrets" not in hidden.out + revealed.err


@pytest.mark.parametrize("age", ["10m", "-10m", "10m ago", "10 minutes ago"])
def test_accepts_a_relative_time(cli: CommandLine, age: str) -> None:
    """The store is empty, so the command fails, but only after it has parsed the time."""
    result = cli("objects", "list", "--at", age, "--store", cli.store)

    assert "invalid time format" not in result.err
    assert result.status != UsageError.exit_status


def test_command_suggested_by_history_reads_the_same_source(cli: CommandLine) -> None:
    """Only the revision placeholder N has to be replaced."""
    output = cli("objects", "history", "cm/web", "-n", "shop", "--from", "etcd.db").out

    [command] = [line.partition("etcd-dr ")[2] for line in output.splitlines() if "etcd-dr objects show" in line]
    assert cli(*command.replace(" N", " 2").split()).status == 0


def test_history_of_a_file_includes_deletions(cli: CommandLine) -> None:
    versions = cli("objects", "history", "cm/lost", "--from", "etcd.db", "-o", "json").document["versions"]

    assert [version["is_deletion"] for version in versions] == [True, False]


@pytest.fixture
def edited_file(cli: CommandLine) -> str:
    """Return a database file with three versions of cm/web, compacted after the second version.

    The second version is older than the compaction revision, but is still needed to undo the bad edit.
    """
    database = EtcdDatabase()
    for mode in ("older", "good", "bad"):
        for name in ("web", "other"):
            database.put(*etcd_entry(f"ConfigMap/{name}", uid="1", data={"mode": mode}))
        if mode == "good":
            database.compact(database.revision)
    (cli.directory / "edited.db").write_bytes(database.to_bytes())
    return "edited.db"


def show_all_versions(cli: CommandLine, arguments: list[str]) -> list[dict[str, str]]:
    """Run `show` for every revision that `history` lists, and return the data of the versions."""
    versions = cli("objects", "history", *arguments, "-o", "json").document["versions"]
    return [
        cli("objects", "show", *arguments, "--revision", version["revision"], "-o", "json").document["data"]
        for version in versions
    ]


def test_shows_every_version_in_the_history_of_a_file(cli: CommandLine, edited_file: str) -> None:
    arguments = ["cm/web", "-n", "shop", "--from", edited_file]

    versions = show_all_versions(cli, arguments)
    compacted = cli("objects", "show", *arguments, "--revision", 2)

    assert versions == [{"mode": "bad"}, {"mode": "good"}]
    assert compacted.status == SnapshotNotFound.exit_status
    assert "etcd-dr objects history cm/web -n shop" in compacted.err


def test_shows_every_version_in_the_history_of_a_store(cli: CommandLine, edited_file: str) -> None:
    source = ["--store", cli.store, "--no-encryption"]
    assert cli("snapshot", "import", edited_file, "--taken-at", "2026-08-20T03:00:00Z", *source).status == 0
    arguments = ["cm/web", "-n", "shop", *source]

    versions = show_all_versions(cli, arguments)
    unknown = cli("objects", "show", *arguments, "--revision", 99)

    assert versions == [{"mode": "bad"}, {"mode": "good"}]
    assert unknown.status == SnapshotNotFound.exit_status
