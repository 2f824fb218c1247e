"""Evaluates whether a backup has the machine configurations that blank Talos machines need."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from etcd_dr.domain.findings import Finding, Severity
from etcd_dr.domain.nodes.expectations import Expectations, ReprovisionProblem
from etcd_dr.domain.readiness.platform import ReadinessRules
from etcd_dr.domain.snapshots.file_coverage import FileCoverage, machine_config_host
from etcd_dr.domain.snapshots.reprovision_check import ReprovisionCode
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.hints import ShellCommand, hint

_SAVE_CONFIGS = hint(
    "To store the current machine configurations, take a snapshot on a workstation, with encryption and a talosconfig "
    "that has the os:admin role:",
    ShellCommand("etcd-dr snapshot save"),
)
_NEXT_STEPS: dict[str, str] = {
    ReprovisionCode.FILES_UNREADABLE: _SAVE_CONFIGS,
    ReprovisionCode.CA_MISMATCH: hint("Check that the nodes have this cluster's CAs.", _SAVE_CONFIGS),
    ReprovisionCode.SECRETS_UNREADABLE: hint("Check that the nodes have this cluster's encryption key.", _SAVE_CONFIGS),
    ReprovisionCode.VERSION_CONFLICT: hint(
        "Set the installer image in each node's configuration to the Talos version that the node runs.", _SAVE_CONFIGS
    ),
}


class TalosReadinessRules(ReadinessRules):
    store_files_hint = _SAVE_CONFIGS

    def check_coverage(self, files: Snapshot) -> Iterator[Finding]:
        control_plane_files = files.manifest.control_plane_files
        stored = files.summary.machine_config_hosts
        missing = (
            [file for file in control_plane_files.missing if machine_config_host(file.name)]
            if control_plane_files
            else []
        )
        if missing:
            yield Finding(
                ReprovisionCode.FILE_MISSING,
                Severity.UNKNOWN if stored else Severity.CRITICAL,
                f"the machine configuration of {machine_config_host(missing[0].name)} is not stored: {missing[0].reason}",
                hint("Check that the node responds.", _SAVE_CONFIGS),
            )
        elif not stored:
            yield Finding(
                ReprovisionCode.KEPT_ELSEWHERE,
                Severity.UNKNOWN,
                "the store has no machine configuration with the cluster's current secrets",
                _SAVE_CONFIGS,
            )
        elif files.summary.file_coverage != FileCoverage.COMPLETE:
            yield Finding(
                ReprovisionCode.FILE_MISSING,
                Severity.UNKNOWN,
                f"the machine configurations of only {len(stored)} of {len(files.manifest.topology)} members are stored",
                hint("Specify all control-plane nodes.", _SAVE_CONFIGS),
            )

    def can_evaluate(self, files: Snapshot) -> bool:
        return bool(files.summary.machine_config_hosts)

    def recorded_problems(self, expects: Expectations) -> Sequence[ReprovisionProblem] | None:
        if expects.control_plane is None:  # The machine configurations were not compared.
            return [
                problem for problem in expects.reprovision or () if problem.code != ReprovisionCode.NOT_KUBEADM
            ] or None
        return expects.reprovision

    def next_step(self, problem: ReprovisionProblem) -> str:
        return _NEXT_STEPS.get(problem.code) or super().next_step(problem)


IMPLEMENTATION = TalosReadinessRules()
