"""`etcd-dr restore` without a configuration, up to the point where it logs in to the nodes."""

import json
import os
from collections.abc import Sequence
from pathlib import Path

import pytest

from builders.command_line import CommandLine
from fakes.etcd import snapshot_file
from fakes.etcd_database import EtcdDatabase
from scenarios.documented_json import differences, examples

HOSTS = ("cp1.invalid", "cp2.invalid", "cp3.invalid")
UNKNOWN_HOST_KEY = "No ED25519 host key is known and you have requested strict checking.\nHost key verification failed."


class Workstation:
    """A machine with one snapshot in its store, and an `ssh` that records its arguments and then fails."""

    def __init__(self, directory: Path) -> None:
        self._calls = directory / "ssh-calls"
        self._error = directory / "ssh-error"
        ssh = directory / "bin" / "ssh"
        ssh.parent.mkdir()
        ssh.write_text(
            f'#!/bin/sh\n[ "$1" = -G ] && exit\nprintf "%.200s " "$@" | tr "\\n" " " >> {self._calls}\n'
            f"cat {self._error} >&2\nexit 255\n"
        )
        ssh.chmod(0o755)
        self._calls.touch()
        self.fail_ssh_with("Permission denied (publickey).")
        self.cli = CommandLine(directory, {"XDG_STATE_HOME": str(directory / "state")})
        self.cli.environment["ETCD_DR_STORE"] = self.cli.store
        (directory / "etcd.db").write_bytes(snapshot_file(EtcdDatabase.with_keys(3).to_bytes()))
        result = self.cli("snapshot", "import", directory / "etcd.db", "--cluster", "prod", "--no-encryption")
        assert result.status == 0, result.err
        self.edit_manifest(hosts=HOSTS)

    @property
    def ssh_arguments(self) -> str:
        return self._calls.read_text()

    def fail_ssh_with(self, message: str) -> None:
        self._error.write_text(f"{message}\n")

    def edit_manifest(self, *, hosts: Sequence[str], **source) -> None:
        [path] = Path(self.cli.store).rglob("manifest.json")
        manifest = json.loads(path.read_text())
        manifest["source"] |= source
        manifest["topology"] = [
            {
                "id": f"{number:016x}",
                "name": f"cp{number}",
                "peer_urls": [f"https://{host}:2380"],
                "client_urls": [f"https://{host}:2379"],
                "is_learner": False,
            }
            for number, host in enumerate(hosts, start=1)
        ]
        path.chmod(0o600)
        path.write_text(json.dumps(manifest))


@pytest.fixture
def workstation(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Workstation:
    monkeypatch.setenv("PATH", f"{tmp_path / 'bin'}:{os.environ['PATH']}")
    return Workstation(tmp_path)


def test_addresses_from_the_store_are_shown_and_can_be_rejected(workstation: Workstation) -> None:
    result = workstation.cli("restore", stdin="no\n")

    assert result.status == 130
    assert workstation.ssh_arguments == ""
    assert all(host in result.err.partition("Connect to these nodes")[0] for host in HOSTS)


def test_yes_does_not_confirm_addresses_from_the_store(workstation: Workstation) -> None:
    result = workstation.cli("restore", "--yes")

    assert result.status == 64
    assert workstation.ssh_arguments == ""
    assert "--ssh-node cp1=cp1.invalid --ssh-node cp2=cp2.invalid --ssh-node cp3=cp3.invalid" in result.err


def test_flags_replace_the_stored_addresses_and_set_the_login(workstation: Workstation) -> None:
    flags = ("--ssh-node", "other.invalid", "--ssh-user", "ops", "--ssh-option", "Port=2222")

    result = workstation.cli("restore", "--yes", *flags)

    assert result.status == 77
    assert all(word in workstation.ssh_arguments for word in ("other.invalid", "ops", "Port=2222"))
    assert not any(host in workstation.ssh_arguments for host in HOSTS)


@pytest.mark.parametrize(
    ("ssh_error", "expected", "unexpected"),
    [
        pytest.param(UNKNOWN_HOST_KEY, "host key is unknown", "changed", id="unknown host key"),
        pytest.param(
            "WARNING: REMOTE HOST IDENTIFICATION HAS CHANGED!\nHost key verification failed.",
            "has changed",
            "unknown",
            id="changed host key",
        ),
    ],
)
def test_failure_that_all_nodes_share_is_reported_once(
    workstation: Workstation, ssh_error: str, expected, unexpected: str
) -> None:
    workstation.fail_ssh_with(ssh_error)

    result = workstation.cli("restore", stdin="yes\n")

    error = result.err.partition("cannot inspect cp1, cp2, cp3: ")[2]
    assert result.status == 77, result.err
    assert error.count(expected) == 1
    assert unexpected not in error


@pytest.mark.parametrize(
    ("manifest", "command"),
    [
        pytest.param({"hosts": HOSTS, "platform": "talos"}, "etcd-dr restore --talosconfig FILE", id="Talos"),
        pytest.param({"hosts": HOSTS, "platform": "k3s"}, "k3s server --cluster-reset", id="k3s"),
        pytest.param({"hosts": HOSTS, "platform": "rke2"}, "rke2 server --cluster-reset", id="RKE2"),
        pytest.param({"hosts": HOSTS, "platform": "k0s"}, "k0s restore", id="k0s"),
        pytest.param(
            {"hosts": ["etcd-0.etcd.apisix.svc.cluster.local"]},
            "etcd-dr restore --statefulset NAMESPACE/NAME",
            id="pods",
        ),
        pytest.param({"hosts": ["etcd-0.etcd.apisix.svc"]}, "--statefulset", id="pods without a domain"),
        pytest.param({"hosts": ["etcd-0.etcd.apisix.svc.k8s.invalid"]}, "--statefulset", id="pods in another domain"),
        pytest.param({"hosts": ["etcd-0.db.eu.svc.corp.invalid"]}, "--ssh-node", id="machines that look like pods"),
    ],
)
def test_other_platforms_get_the_command_to_run_instead(workstation: Workstation, manifest, command: str) -> None:
    workstation.edit_manifest(**manifest)

    result = workstation.cli("restore", "--yes")

    assert result.status == 69
    assert workstation.ssh_arguments == ""
    assert command in result.err


@pytest.mark.parametrize(
    ("host", "platform"),
    [
        ("etcd1.svc.corp.invalid", "etcd"),
        ("etcd-1.prod.svc.corp.invalid", "etcd"),
        ("etcd-0.db.eu.svc.corp.invalid", "systemd"),
    ],
)
def test_machine_with_svc_in_its_name_is_accessed_over_ssh(workstation: Workstation, host: str, platform: str) -> None:
    workstation.edit_manifest(hosts=[host], platform=platform)

    workstation.cli("restore", stdin="yes\n")

    assert host in workstation.ssh_arguments


def test_dry_run_checks_the_store_and_the_key_even_if_no_node_is_accessible(workstation: Workstation) -> None:
    result = workstation.cli("restore", "--dry-run", "-o", "json", stdin="yes\n")

    results = {check["name"]: check["result"] for check in result.document["checks"]}
    assert result.status == 2
    assert results["store"] == "passed"
    assert results["key"] == "passed"
    assert results["nodes"] == "failed"
    assert list(differences(examples()["restore --dry-run"], result.document)) == []


def test_dry_run_does_not_report_the_date_of_a_file_as_the_age_of_its_data(workstation: Workstation) -> None:
    result = workstation.cli("restore", "--dry-run", "-o", "json", stdin="yes\n")

    [store_check] = [check for check in result.document["checks"] if check["name"] == "store"]
    assert "age is unknown" in json.dumps(store_check)


@pytest.mark.parametrize(
    ("flags", "status", "code"), [((), 1, "nodes.not_checked"), (("--ssh-node", "cp1.invalid"), 2, "nodes.no_access")]
)
def test_readiness_does_not_promise_a_restore_without_node_access(
    workstation: Workstation, flags: tuple[str, ...], status: int, code: str
) -> None:
    result = workstation.cli("readiness", *flags)

    assert result.status == status, result.out + result.err
    assert code in result.out


@pytest.mark.parametrize(
    "nodes", ["-oProxyCommand=id", "a b", "cp1.invalid,cp1.invalid", "a=cp1.invalid,a=cp2.invalid"]
)
def test_invalid_node_is_a_usage_error(workstation: Workstation, nodes: str) -> None:
    result = workstation.cli("restore", "--yes", f"--ssh-node={nodes}")

    assert result.status == 64
    assert workstation.ssh_arguments == ""
    assert "--ssh-node" in result.err


def test_namespace_leads_to_the_right_command(tmp_path: Path) -> None:
    result = CommandLine(tmp_path)("restore", "-n", "shop")

    assert result.status == 64
    assert "etcd-dr objects restore -n" in result.err


@pytest.mark.parametrize("command", ["health", "doctor", "members", "recover assess", "restore --dry-run"])
def test_command_fails_if_nothing_is_configured_or_detected(tmp_path: Path, command: str) -> None:
    result = CommandLine(tmp_path, {"HOME": str(tmp_path)})(*command.split())

    assert result.status != 0
    assert "next:" in result.err
    assert "0 of 0" not in result.out
