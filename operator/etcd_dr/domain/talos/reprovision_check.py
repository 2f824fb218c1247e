"""The rules for reprovisioning Talos machines that need only a snapshot and a machine configuration."""

from __future__ import annotations

from collections.abc import Iterator

from etcd_dr.domain.nodes.expectations import ControlPlaneFacts, ReprovisionProblem
from etcd_dr.domain.snapshots.control_plane_files import ControlPlaneFile
from etcd_dr.domain.snapshots.manifest import KeyFileTrial
from etcd_dr.domain.snapshots.reprovision_check import ReprovisionCode, check_key_file
from etcd_dr.domain.talos.machine_config import parse_machine_config
from etcd_dr.domain.talos.maintenance import find_version_misfits
from etcd_dr.domain.talos.secrets import fingerprint_machine_config, published_key_files


def check_machine_config(
    file: ControlPlaneFile, facts: ControlPlaneFacts, trial: KeyFileTrial, *, etcd_version: str
) -> Iterator[ReprovisionProblem]:
    """Compare a stored Talos machine configuration with a database."""
    try:
        settings = parse_machine_config(file.body)
        fingerprints = fingerprint_machine_config(file.name, file.body)
    except ValueError as error:
        yield ReprovisionProblem(
            code=ReprovisionCode.FILES_UNREADABLE, summary=f"the stored {file.name} is invalid: {error}"
        )
        return
    for published in published_key_files(facts):
        if fingerprints.authority_keys(published.path).isdisjoint(published.keys):
            yield ReprovisionProblem(
                code=ReprovisionCode.CA_MISMATCH,
                summary=f"{published.path} in the stored {file.name} is not the CA in the snapshot's ConfigMaps",
            )
    yield from check_key_file(file.name, trial)
    for misfit in find_version_misfits(
        settings, settings.installer_release, talos_version=facts.talos_version, etcd_version=etcd_version
    ):
        yield ReprovisionProblem(
            code=ReprovisionCode.VERSION_CONFLICT,
            summary=f"with the stored {file.name}, {misfit}",
            is_unknown=True,  # A machine that boots from a disk image does not run the installer.
        )
