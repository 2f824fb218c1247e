"""When a command looks for the installed release. tests/real/test_installed_release.py covers what it finds."""

from __future__ import annotations

import json
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest

from builders.command_line import CommandLine
from etcd_dr.errors import ConfigError
from etcd_dr.wiring import release_search

BUCKET = "s3://backups?endpoint=http://127.0.0.1:1"


class Searched(BaseException):
    """Ends a command as soon as it looks for a release."""


@pytest.fixture
def node(tmp_path: Path) -> Iterator[CommandLine]:
    """Return the command line of a control-plane node whose API server refuses connections."""
    (tmp_path / "manifests").mkdir()
    with socket.socket() as closed_port:
        closed_port.bind(("127.0.0.1", 0))
        kubeconfig = {
            "clusters": [{"name": "c", "cluster": {"server": f"https://127.0.0.1:{closed_port.getsockname()[1]}"}}],
            "users": [{"name": "u", "user": {"token": "token"}}],
            "contexts": [{"name": "c", "context": {"cluster": "c", "user": "u"}}],
            "current-context": "c",
        }
        (tmp_path / "admin.conf").write_text(json.dumps(kubeconfig))
        yield CommandLine(tmp_path, admin_kubeconfig=tmp_path / "admin.conf")


@pytest.fixture
def stops_at_a_search(monkeypatch: pytest.MonkeyPatch) -> None:
    def search(*_: object, **__: object) -> None:
        raise Searched

    monkeypatch.setattr(release_search, "find_release", search)


def test_dead_api_is_reported_with_the_option_to_use_instead(node: CommandLine) -> None:
    result = node("snapshot", "list", "-o", "json")

    assert result.status == ConfigError.exit_status
    assert "cannot be read from the Kubernetes API" in result.error["message"]
    assert "--store" in result.error["next_step"]


def test_dead_api_does_not_stop_a_recovery_command(node: CommandLine) -> None:
    result = node("recover", "status", environment={"XDG_STATE_HOME": str(node.directory)})

    assert result.status == 0
    assert "cannot be read from the Kubernetes API" in result.err


@pytest.mark.parametrize("text", ["", "[", "users: [1]", "users: [{user: {client-key-data: '?'}}]"])
def test_invalid_kubeconfig_is_reported(node: CommandLine, text: str) -> None:
    (node.directory / "admin.conf").write_text(text)

    result = node("snapshot", "list", "-o", "json")

    assert result.status == ConfigError.exit_status
    assert "--store" in result.error["next_step"]


@pytest.mark.usefixtures("stops_at_a_search")
@pytest.mark.parametrize(
    "command",
    [
        "status",
        "config show",
        "restore --dry-run",
        "recover resume",
        f"recover resume --cluster prod --store {BUCKET} --ssh-node cp1.invalid",
        f"snapshot prune --store {BUCKET}",
    ],
)
def test_searches(node: CommandLine, command: str) -> None:
    with pytest.raises(Searched):
        node(*command.split())


@pytest.mark.usefixtures("stops_at_a_search")
@pytest.mark.parametrize(
    ("command", "environment"),
    [
        ("restore --dry-run {directory}/backup.db", {}),
        ("recover resume --store {directory}/store", {}),
        (f"recover status --store {BUCKET}&attempts=1&access_key_file=/missing&secret_key_file=/missing", {}),
        ("snapshot prune", {}),
        ("snapshot save {directory}/backup.db", {}),
        ("drill run {directory}/backup.db", {}),
        ("snapshot list --store {directory}/store", {}),
        ("snapshot list", {"ETCD_DR_STORE": "/missing"}),
        ("snapshot list --endpoints http://127.0.0.1:1", {}),
        ("snapshot list", {"ETCDCTL_ENDPOINTS": "http://127.0.0.1:1"}),
    ],
)
def test_does_not_search(node: CommandLine, command: str, environment: dict[str, str]) -> None:
    result = node(*command.format(directory=node.directory).split(), environment=environment)

    assert "release" not in result.err.replace(str(node.directory), "")


@pytest.mark.usefixtures("stops_at_a_search")
def test_configuration_file_wins(node: CommandLine) -> None:
    (node.directory / "etcd-dr.yaml").write_text("log: {level: error}")

    assert {setting["from"] for setting in node("config", "show", "-o", "json").document["settings"]} == {"file"}


@pytest.mark.usefixtures("stops_at_a_search")
def test_workstation_does_not_search_with_any_kubeconfig(node: CommandLine) -> None:
    (node.directory / "manifests").rmdir()

    result = node("snapshot", "list", "-o", "json", environment={"KUBECONFIG": str(node.admin_kubeconfig)})

    assert result.error["message"] == "no store is configured"
