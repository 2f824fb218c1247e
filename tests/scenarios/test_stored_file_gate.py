"""The nodes' own settings, signatures and the user's choice decide which stored files a recovery writes."""

from __future__ import annotations

from dataclasses import replace
from typing import Any
from unittest.mock import Mock

import pytest

from builders.recovery import RecoveryHarness
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.signatures import SignatureCheck, SignatureStatus
from etcd_dr.errors import RecoveryError
from etcd_dr.ports.kubeadm import MachineFile
from etcd_dr.workflows.kubeadm import access
from etcd_dr.workflows.recovery.steps.stored_files import FileGate

CRON_JOB = "/etc/cron.d/job"
CA_KEY = "/etc/kubernetes/pki/ca.key"
MOVED_MANIFEST = "/etc/kubernetes/etcd-dr-1/kube-apiserver.yaml"
API_SERVER = b"""
kind: Pod
metadata: {name: kube-apiserver}
spec:
  containers:
    - command: [kube-apiserver, --token-auth-file=/auth/tokens]
      volumeMounts: [{name: auth, mountPath: /auth}]
  volumes: [{name: auth, hostPath: {path: /srv/auth}}]
"""


def test_manifest_that_the_recovery_has_moved_still_admits_its_files(
    recovery: RecoveryHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = recovery.control_plane.node("cp1")
    node.files[MOVED_MANIFEST] = API_SERVER
    report = NodeReport("cp1", addresses=None, fences=(MOVED_MANIFEST,))
    monkeypatch.setattr(node, "inspect", lambda deadline: report)
    gate = FileGate(node, recovery.ports, ())

    assert gate.admit(recovery.snapshot, "/srv/auth/tokens", b"", 0o777) == 0o644
    assert gate.admit(recovery.snapshot, "/srv/auth/other", b"", 0o600) is None


@pytest.mark.parametrize(("is_attested", "mode"), [(False, 0o755), (True, None)])
def test_any_file_is_admitted_if_its_author_signed_the_snapshot(
    recovery: RecoveryHarness, is_attested: bool, mode: int | None
) -> None:
    signed = replace(recovery.snapshot, signature=SignatureCheck(SignatureStatus.SIGNED, is_attested=is_attested))
    gate = FileGate(recovery.control_plane.node("cp1"), recovery.ports, ())

    assert gate.admit(signed, CRON_JOB, b"", 0o755) == mode


def admit_on_blank_machine(
    recovery: RecoveryHarness, *, chosen: tuple[str, ...] = (), existing: frozenset[str] = frozenset()
) -> set[str]:
    execution: Any = Mock(ports=Mock(tools=recovery.ports, chosen_files=chosen))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(access, "_files_snapshot", Mock(return_value=recovery.snapshot))
        patch.setattr(access, "kubeadm_node", Mock(return_value=Mock(find_existing=Mock(return_value=existing))))
        files = dict.fromkeys((CA_KEY, CRON_JOB), MachineFile(0o600, b"content"))
        return set(access.admit_stored_files(execution, "new1", files))


def test_blank_machine_gets_an_unrelated_file_only_on_request(recovery: RecoveryHarness) -> None:
    with pytest.raises(RecoveryError) as raised:
        admit_on_blank_machine(recovery)

    assert f"--restore-file {CRON_JOB}" in raised.value.next_step
    assert admit_on_blank_machine(recovery, chosen=(CRON_JOB,)) == {CA_KEY, CRON_JOB}
    assert admit_on_blank_machine(recovery, existing=frozenset([CRON_JOB])) == {CA_KEY}
