"""`objects restore` writes to a cluster other than its source only if the user has selected that cluster."""

from __future__ import annotations

from contextlib import nullcontext
from pathlib import Path

import pytest

from builders.command_line import CommandLine
from etcd_dr.errors import UsageError
from etcd_dr.workflows.objects.plan import live_system_uid
from fakes.etcd_history import EtcdHistory
from fakes.object_server import FakeObjectServer
from fakes.objects import document, etcd_entry, snapshot_bytes_of


@pytest.mark.parametrize(
    ("is_same_cluster", "flags", "status"),
    [
        pytest.param(False, [], UsageError.exit_status, id="the current context is another cluster"),
        pytest.param(False, ["--kube-context", "staging"], 0, id="another cluster by its context"),
        pytest.param(False, ["--kubeconfig", "staging.yaml"], 0, id="another cluster by its kubeconfig"),
        pytest.param(True, [], 0, id="the same cluster"),
    ],
)
def test_unattended_restore_into_another_cluster_must_name_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_same_cluster: bool, flags: list[str], status: int
) -> None:
    server = FakeObjectServer()
    server.add_object(document("Namespace/kube-system"))
    server.add_object(document("Namespace/shop"))
    history = EtcdHistory()
    history.transact([etcd_entry("Namespace/kube-system", uid=live_system_uid(server) if is_same_cluster else "prod")])
    history.transact([etcd_entry("Namespace/default")])
    history.transact([etcd_entry("Secret/password", data={"x": "YQ=="})])
    file = tmp_path / "prod.db"
    file.write_bytes(snapshot_bytes_of(history))
    monkeypatch.setattr("etcd_dr.cli.objects.restore.open_server", lambda *_, **__: nullcontext(server))
    monkeypatch.setattr("etcd_dr.cli.objects.restore.CancellablePause", lambda _: lambda _seconds: None)

    result = CommandLine(tmp_path)("objects", "restore", "secret/password", "-n", "shop", "--from", file, "-y", *flags)

    assert result.status == status, result.err
    secret = server.get(server.resources().for_kind("", "Secret"), "shop", "password")
    assert (secret is not None) is (status == 0)
