"""The commands about single objects, as people in a hurry type them.

A row of ANSWERS is what follows `etcd-dr objects`, the exit status, and a pattern for standard error.
"""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from builders.command_line import CommandLine
from etcd_dr.errors import ConfigError, NoUsableMember, SnapshotNotFound, UsageError
from fakes.etcd_database import EtcdDatabase
from fakes.etcd_history import EtcdHistory
from fakes.objects import entry, file_of
from rows import rows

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
    """A command line beside some database files; etcd.db has a ConfigMap and a Secret, and one that was deleted."""
    monkeypatch.chdir(tmp_path)
    web = [entry("ConfigMap/web", uid="1", data={"x": "1"}), entry("Secret/web", uid="2", data={"x": "YQ=="})]
    lost, namespaces = entry("ConfigMap/lost"), [entry(f"Namespace/{n}") for n in ("default", "kube-system", "shop")]
    files = {
        "etcd.db": [*web, lost, (lost[0], None)],
        "other.db": [(b"/service/lock", b"1"), (b"/service/lock", None)],
        "two.db": [entry(f"{group}.example/v1 Widget/web") for group in "ab"],
        "damaged.db": [*namespaces, (b"/registry/secrets/shop/db", b"k8s\x00 and then something else")],
    }
    for name, writes in files.items():
        history = EtcdHistory()
        for each in writes:
            history.transact([each])
        (tmp_path / name).write_bytes(file_of(history))
    (tmp_path / "kubeconfig").write_text(KUBECONFIG)
    return CommandLine(tmp_path, {"KUBECONFIG": "/nonexistent/kubeconfig"})


USAGE, CONFIG, NOT_FOUND = UsageError.exit_status, ConfigError.exit_status, SnapshotNotFound.exit_status
NO_MEMBER = NoUsableMember.exit_status
RESTORE, KUBE = "restore cm/web --from etcd.db", "--kubeconfig kubeconfig"
UNREAD = r"(?s)^(?!.*namespaces).*not contain a recognized Kubernetes object.*/registry/secrets/shop/db"
ANSWERS = {
    "--context is Talos', and not passed over": (f"{RESTORE} {KUBE} --context test", USAGE, "--kube-context"),
    "a kubeconfig is the person's, not the operator's": (RESTORE, CONFIG, r"(?s)^(?!.*operator).*--kubeconfig FILE"),
    "an undo needs a place to read from": (f"restore -n shop --before-deletion {KUBE}", NO_MEMBER, "--endpoints"),
    "a history that nobody saw is not empty": ("history cm/web", NO_MEMBER, ""),
    "nor are deletions": ("list --deleted", NO_MEMBER, ""),
    "nor is a revision": ("show cm/web --revision 7", NO_MEMBER, ""),
    "now is not compared with now": (f"diff cm/web {KUBE} --endpoints http://127.0.0.1:1", USAGE, "--revision"),
    "a namespace without deletions": ("list --deleted -n cart --from etcd.db", NOT_FOUND, ""),
    "the wrong etcd is not an empty one": ("list --from other.db", 0, "no Kubernetes objects found"),
    "nor one without deletions": ("list --deleted --from other.db", NOT_FOUND, "no Kubernetes cluster"),
    "what cannot be read would look deleted": ("list --from damaged.db", 0, UNREAD),
    "also in one namespace": ("list -n shop --from damaged.db", 0, UNREAD),
    "also in all namespaces": ("list -A --from damaged.db", 0, UNREAD),
    "one name of two kinds is asked about": ("show widget/web --from two.db", USAGE, "widgets.b.example/web"),
    "and what is offered finds one": ("show widgets.b.example/web --from two.db", 0, ""),
    "a typo would look like an empty namespace": ("list -n shpo --from etcd.db -o json", 0, "shop"),
    "--since ends now": ("list --deleted --since 3d --at 2026-08-21", USAGE, "(?s)up to the present.*without --at"),
    "--since reads the log": (
        "list --deleted --since 3d --from latest",
        USAGE,
        "(?s)instead of a snapshot.*without --from",
    ),
    "--since has no labels": ("list --deleted --since 3d -l app=web", USAGE, "(?s)labels.*without --selector"),
}


@rows("words, status, said", ANSWERS)
def test_command_is_answered(cli: CommandLine, words: str, status: int, said: str) -> None:
    done = cli("objects", *words.split())

    assert done.status == status, done.err
    assert re.search(said, done.err), done.err


@pytest.mark.parametrize(
    ("words", "names"),
    [
        pytest.param("-n shop -n cart --kind cm", ["web"], id="-n several times"),
        pytest.param("-n cart -A --kind cm", ["web"], id="-A means all"),
        pytest.param("-n cart --kind cm", [], id="another namespace"),
        pytest.param("-n shpo", [], id="a namespace that is not there"),
        pytest.param("--deleted", ["lost"], id="deletions, and not what is alive"),
    ],
)
def test_list_has_what_is_asked_for(cli: CommandLine, words: str, names: list[str]) -> None:
    done = cli("objects", "list", *words.split(), "--from", "etcd.db", "-o", "json")

    assert [each["name"] for each in done.document["objects"]] == names


@pytest.mark.parametrize("words", ["cm/web", "cm web", "configmap web -n shop"])
def test_kind_and_name_may_be_two_words(cli: CommandLine, words: str) -> None:
    done = cli("objects", "show", *words.split(), "--from", "etcd.db", "-o", "json")

    assert (done.status, done.document["data"]) == (0, {"x": "1"})


def test_show_says_that_a_secret_cannot_be_applied_as_it_is_shown(cli: CommandLine) -> None:
    """The note goes to standard error: standard output may be a pipe to kubectl."""
    hidden = cli("objects", "show", "secret/web", "--from", "etcd.db")
    whole = cli("objects", "show", "secret/web", "--from", "etcd.db", "--show-secrets")

    assert "--show-secrets" in hidden.err
    assert "--show-secrets" not in hidden.out + whole.err


@pytest.mark.parametrize("said", ["10m", "-10m", "10m ago", "10 minutes ago"])
def test_time_may_be_said_as_an_age(cli: CommandLine, said: str) -> None:
    """An empty store answers that there is no snapshot, and not that the time cannot be read."""
    done = cli("objects", "list", "--at", said, "--store", cli.store)

    assert "invalid time format" not in done.err
    assert done.status != UsageError.exit_status


def test_next_step_reads_the_same_place(cli: CommandLine) -> None:
    """It can be pasted as it stands, but for the revision."""
    page = cli("objects", "history", "cm/web", "-n", "shop", "--from", "etcd.db").out

    [command] = [line.partition("etcd-dr ")[2] for line in page.splitlines() if "etcd-dr objects show" in line]
    assert cli(*command.replace(" N", " 2").split()).status == 0


def test_history_of_a_file_has_its_deletions(cli: CommandLine) -> None:
    versions = cli("objects", "history", "cm/lost", "--from", "etcd.db", "-o", "json").document["versions"]

    assert [each["is_deletion"] for each in versions] == [True, False]


@pytest.mark.parametrize("is_stored", [pytest.param(False, id="of a file"), pytest.param(True, id="of a store")])
def test_every_version_that_history_lists_can_be_shown(cli: CommandLine, is_stored: bool) -> None:
    """Also the one that was there when etcd was compacted, which is older than that. A bad edit is undone so."""
    database = EtcdDatabase()
    for mode in ("older", "good", "bad"):
        for name in ("web", "other"):
            database.put(*entry(f"ConfigMap/{name}", uid="1", data={"mode": mode}))
        if mode == "good":
            database.compact(database.revision)
    (cli.directory / "edited.db").write_bytes(database.to_bytes())
    source = ("--store", cli.store, "--no-encryption") if is_stored else ("--from", "edited.db")
    if is_stored:
        assert cli("snapshot", "import", "edited.db", "--taken-at", "2026-08-20T03:00:00Z", *source).status == 0
    place = ("cm/web", "-n", "shop", *source)

    versions = cli("objects", "history", *place, "-o", "json").document["versions"]
    shown = [cli("objects", "show", *place, "--revision", each["revision"], "-o", "json") for each in versions]
    lost = cli("objects", "show", *place, "--revision", 99 if is_stored else 2)

    assert [done.document["data"]["mode"] for done in shown] == ["bad", "good"]
    assert lost.status == NOT_FOUND
    assert is_stored or "etcd-dr objects history cm/web -n shop" in lost.err
