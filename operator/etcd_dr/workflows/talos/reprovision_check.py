"""Checks whether the stored machine configurations can set up blank Talos machines for a snapshot's data."""

from __future__ import annotations

from etcd_dr.domain.nodes.expectations import Expectations, ReprovisionProblem
from etcd_dr.domain.snapshots.file_coverage import machine_config_host
from etcd_dr.domain.snapshots.reprovision_check import check_kms
from etcd_dr.domain.talos.reprovision_check import check_machine_config
from etcd_dr.workflows.snapshots.key_files import try_key_file
from etcd_dr.workflows.snapshots.reprovision_check import BackupContents


def check_machine_configs(expects: Expectations, backup: BackupContents) -> Expectations:
    """Record the first problem of each kind. Readiness reports missing configurations from the manifest."""
    data = backup.read_data(())
    problems: dict[str, ReprovisionProblem] = {}
    for file in backup.files:
        if machine_config_host(file.name):
            trial = try_key_file(file, data.samples, backup.read_keys, is_in_use=True)
            for problem in check_machine_config(file, data.facts, trial, etcd_version=backup.etcd_version):
                problems.setdefault(problem.code, problem)
    return expects.replace(
        reprovision=(*problems.values(), *check_kms(uses_kms=data.uses_kms)), control_plane=data.facts
    )
