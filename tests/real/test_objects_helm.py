"""Undoes `helm uninstall` with real Helm and a real API server."""

from __future__ import annotations

import json
import shlex
import subprocess
from base64 import b64encode
from collections.abc import Callable
from pathlib import Path
from uuid import uuid4

import pytest

from builders.command_line import CommandResult
from real.lost_objects import compact_history, kube_command_line, open_admin_api
from real.peers.kube_apiserver import KubeApiserver
from real.recording_harness import LiveRecordingHarness

pytestmark = pytest.mark.suite("kubernetes")

TEMPLATE = """\
apiVersion: v1
kind: ConfigMap
data:
  {{ .Values.key | default "color" }}: {{ .Values.color | default "red" }}

  size: large
metadata: {name: settings}
{{- if .Values.outside }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: "system:{{ .Release.Namespace }}"}
---
apiVersion: v1
kind: Secret
metadata: {name: {{ .Release.Namespace }}, namespace: kube-system}
{{- end }}
"""

both_uninstall_modes = pytest.mark.parametrize("flags", [(), ("--keep-history",)], ids=["purged", "history kept"])


class WebRelease:
    """The Helm release `web` in a new namespace."""

    def __init__(self, server: KubeApiserver, program: Path, directory: Path) -> None:
        self.server = server
        self.namespace = server.make_namespace(f"helm-{uuid4().hex[:8]}")
        self.cli = kube_command_line(server, directory)
        self.environment = {"HOME": str(directory), "KUBECONFIG": str(server.admin_kubeconfig)}
        self.chart = directory / "chart"
        self._program = program
        (self.chart / "templates").mkdir(parents=True)
        (self.chart / "Chart.yaml").write_text("{apiVersion: v2, name: web, version: 1.0.0}")
        (self.chart / "templates" / "all.yaml").write_text(TEMPLATE)

    def helm(self, verb: str, *arguments: str | Path, status: int = 0) -> str:
        command = [self._program, verb, "web", *arguments, "-n", self.namespace]
        result = subprocess.run(command, env=self.environment, capture_output=True, text=True, check=False)
        assert result.returncode == status, result.stderr
        return result.stdout

    def install_two_revisions(self, *arguments: str) -> None:
        self.helm("install", self.chart, *arguments)
        self.helm("upgrade", self.chart, "--set=color=green", *arguments)

    def statuses(self) -> list[str]:
        return [revision["status"] for revision in json.loads(self.helm("history", "-o", "json"))]

    def save_snapshot(self) -> Path:
        file = self.cli.directory / "etcd.db"
        assert self.cli("snapshot", "save", file).status == 0
        return file

    def restore(self, *arguments: object, status: int = 0) -> CommandResult:
        result = self.cli("objects", "restore", "-n", self.namespace, "--yes", *arguments)
        assert result.status == status, result.out + result.err
        return result

    def follow_advice(self, text: str) -> None:
        commands = [shlex.split(line)[1:] for line in text.splitlines() if line.lstrip().startswith("etcd-dr ")]
        assert commands, text
        for command in commands:
            result = self.cli(*command, "--yes")
            assert result.status == 0, result.out + result.err

    def assert_upgrade_works(self) -> None:
        self.helm("upgrade", self.chart, "--set=color=blue")
        with open_admin_api(self.server) as api:
            assert api.get(f"/api/v1/namespaces/{self.namespace}/configmaps/settings")["data"]["color"] == "blue"

    def assert_outside_objects_exist(self) -> None:
        with open_admin_api(self.server) as api:
            assert api.get(f"/apis/rbac.authorization.k8s.io/v1/clusterroles/system:{self.namespace}")
            assert api.get(f"/api/v1/namespaces/kube-system/secrets/{self.namespace}")

    def revision_of_uninstall_mark(self) -> int:
        history = self.cli("objects", "history", "secret/sh.helm.release.v1.web.v2", "-n", self.namespace, "-o", "json")
        return next(version["revision"] for version in history.document["versions"] if not version["is_deletion"])


@pytest.fixture
def release(kube_apiserver: KubeApiserver, stock_program: Callable[[str], Path], tmp_path: Path) -> WebRelease:
    return WebRelease(kube_apiserver, stock_program("helm"), tmp_path)


@both_uninstall_modes
@pytest.mark.parametrize("driver", ["secret", "configmap"])
def test_restores_the_exact_release_history_from_etcd(release: WebRelease, driver: str, flags: tuple[str, ...]) -> None:
    release.environment["HELM_DRIVER"] = driver
    release.install_two_revisions()
    history = release.helm("history")
    release.helm("uninstall", *flags)

    release.restore("--before-deletion")
    repeated = release.restore("--before-deletion", "--overwrite")

    assert "All objects already exist" in repeated.out
    assert release.helm("history") == history
    release.assert_upgrade_works()


@both_uninstall_modes
def test_failed_upgrade_is_not_reported_as_deployed(release: WebRelease, flags: tuple[str, ...]) -> None:
    release.helm("install", release.chart)
    release.helm("upgrade", release.chart, "--set=key=not valid", status=1)
    release.helm("uninstall", *flags)

    release.restore("--before-deletion")

    assert release.statuses()[-1] == "failed"
    release.assert_upgrade_works()


@both_uninstall_modes
def test_restores_from_a_snapshot_and_names_objects_outside_the_namespace(
    release: WebRelease, flags: tuple[str, ...]
) -> None:
    release.install_two_revisions("--set=outside=true")
    snapshot = release.save_snapshot()
    release.helm("uninstall", *flags)

    release.follow_advice(release.restore("--from", snapshot, status=1).out)

    assert release.statuses() == ["superseded", "deployed"]
    release.assert_outside_objects_exist()
    release.assert_upgrade_works()


def test_restores_from_a_snapshot_that_was_taken_after_the_uninstall(release: WebRelease) -> None:
    release.install_two_revisions()
    release.helm("uninstall")

    release.restore("--before-deletion", "--from", release.save_snapshot())

    release.assert_upgrade_works()


def test_kept_revision_that_is_newer_than_the_snapshot_becomes_failed(release: WebRelease) -> None:
    release.helm("install", release.chart)
    snapshot = release.save_snapshot()
    release.helm("upgrade", release.chart, "--set=color=green")
    release.helm("uninstall", "--keep-history")

    release.restore("--from", snapshot)

    assert release.statuses() == ["superseded", "failed"]
    release.assert_upgrade_works()


def test_restores_the_revision_just_before_the_first_deletion(release: WebRelease) -> None:
    """`objects list --deleted --since` suggests this revision, at which the record is already marked."""
    release.install_two_revisions()
    release.helm("uninstall")

    release.restore("--at-revision", release.revision_of_uninstall_mark())

    assert release.statuses() == ["superseded", "deployed"]
    release.assert_upgrade_works()


def test_names_objects_whose_deletion_was_compacted_during_the_uninstall(release: WebRelease) -> None:
    release.install_two_revisions()
    release.helm("uninstall")
    history = release.cli("objects", "history", "configmap/settings", "-n", release.namespace, "-o", "json")
    compact_history(release.server, history.document["versions"][0]["revision"])

    result = release.restore("--before-deletion", "-o", "json", status=1)

    assert [omitted["name"] for omitted in result.document["left_out"]] == ["settings"]
    release.assert_upgrade_works()


@both_uninstall_modes
def test_restores_from_the_change_log(release: WebRelease, flags: tuple[str, ...], tmp_path: Path) -> None:
    (tmp_path / "recording").mkdir()
    recording = LiveRecordingHarness(release.server.etcd, tmp_path / "recording")
    with recording.start_operator():
        recording.wait_until_recording()
        release.install_two_revisions("--set=outside=true")
        release.helm("uninstall", *flags)
        recording.wait_until_stored(recording.sample_hash())
    compact_history(release.server)
    store = ("--store", recording.directory / "store", "--identity", recording.snapshots.identity_file)

    result = release.restore("--before-deletion", *store, status=1)
    release.follow_advice(result.out)

    assert "Source: the change log" in result.out
    assert release.statuses() == ["superseded", "deployed"]
    release.assert_outside_objects_exist()
    release.assert_upgrade_works()


def test_restores_a_release_whose_secrets_are_encrypted(
    fresh_kube_apiserver: Callable[..., KubeApiserver], stock_program: Callable[[str], Path], tmp_path: Path
) -> None:
    provider = {"aescbc": {"keys": [{"name": "first", "secret": b64encode(bytes(32)).decode()}]}}
    resources = [{"resources": ["secrets"], "providers": [provider]}]
    config = tmp_path / "encryption.yaml"
    config.write_text(
        json.dumps(
            {"apiVersion": "apiserver.config.k8s.io/v1", "kind": "EncryptionConfiguration", "resources": resources}
        )
    )
    release = WebRelease(fresh_kube_apiserver(encryption_config=config), stock_program("helm"), tmp_path)
    release.install_two_revisions()
    release.helm("uninstall")

    release.restore("--before-deletion", status=1)
    release.restore("--before-deletion", "--encryption-config", config)

    release.assert_upgrade_works()


def test_old_records_do_not_hide_a_new_installation(release: WebRelease) -> None:
    release.install_two_revisions()
    release.helm("uninstall")
    release.helm("install", release.chart)

    result = release.restore("--before-deletion")

    assert "earlier installation" in result.out
    assert release.statuses() == ["deployed"]


@both_uninstall_modes
def test_restoring_one_object_does_not_reinstall_its_release(release: WebRelease, flags: tuple[str, ...]) -> None:
    release.install_two_revisions()
    release.helm("uninstall", *flags)

    result = release.restore("configmap/settings", "--before-deletion")

    release.helm("upgrade", release.chart, status=1)
    release.follow_advice(result.err)
    release.assert_upgrade_works()


def test_release_that_was_uninstalled_long_ago_stays_uninstalled(release: WebRelease) -> None:
    release.helm("install", release.chart)
    release.helm("uninstall", "--keep-history")
    compact_history(release.server)
    with open_admin_api(release.server) as api:
        api.delete(f"/api/v1/namespaces/{release.namespace}/secrets/sh.helm.release.v1.web.v1")

    release.restore("--before-deletion")

    assert release.statuses() == ["uninstalled"]
