"""What each kind of step needs on its node. The needs of all steps are checked before the first change.

A step declares its programs, the certificates that it uses, and the findings of `doctor` that would make it fail.
Each platform adds the needs of its own steps in its `CheckRules`. test_step_needs.py fails if a step can run a program
that it has not declared. The disk space depends on the data, so the `Preflight` step of each plan states it.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from etcd_dr.domain.recovery import steps


@dataclass(frozen=True, slots=True)
class Needs:
    """The needs of one or more steps on one node.

    Attributes:
        programs: The programs that must be installed.
        certificates: The flags and kubeconfig files whose certificates must be valid.
        findings: The codes of `doctor` findings that would make a step fail.
        controls_etcd: Whether etcd or its clients are stopped or started.
        writes_data: Whether the data directory is replaced or moved.
        images: The images that are needed instead of those in the current manifests.
    """

    programs: frozenset[str] = frozenset()
    certificates: frozenset[str] = frozenset()
    findings: frozenset[str] = frozenset()
    controls_etcd: bool = False
    writes_data: bool = False
    images: frozenset[str] = frozenset()

    def __or__(self, other: Needs) -> Needs:
        return Needs(
            self.programs | other.programs,
            self.certificates | other.certificates,
            self.findings | other.findings,
            self.controls_etcd or other.controls_etcd,
            self.writes_data or other.writes_data,
            self.images | other.images,
        )


def with_programs(names: str) -> Needs:
    return Needs(programs=frozenset(names.split()))


def without_findings(*codes: str) -> Needs:
    return Needs(findings=frozenset(codes))


def with_certificates(*flags: str) -> Needs:
    return Needs(certificates=frozenset(flags)) | without_findings("cert.expired", "cert.foreign", "cert.missing")


SHELL = with_programs(
    "basename cat chmod chown cp cut date dd dirname grep head id ln ls mkdir mv od readlink rm rmdir sed sleep stat "
    "sync tail tr"
)
ARCHIVE = with_programs("find tar")
KUBELET = SHELL | without_findings("host.kubelet", "host.runtime")
CONTROL = (
    KUBELET
    | without_findings("pod.twice", "pod.unreadable", "pod.other_directory", "recovery.fence")
    | Needs(controls_etcd=True)
)
_CHANGE_DATA = CONTROL | without_findings("disk.inodes") | Needs(writes_data=True)
_START_ETCD = (
    CONTROL
    | with_programs("sha256sum")
    | without_findings("host.port_taken", "host.address_lost", "log.flag_unknown", "log.address", "pod.moved")
    | with_certificates("cert-file", "trusted-ca-file", "peer-cert-file", "peer-trusted-ca-file", "kubelet.conf")
)

STEP_NEEDS: Mapping[type[steps.PlanStep], Needs] = {
    steps.FetchSurvivor: SHELL | with_programs("sha256sum"),
    # A new cluster uses the peer URLs from the nodes' settings, so the certificates must be valid for them.
    steps.BuildData: without_findings("cert.names", "cert.authorities_differ"),
    steps.FenceWriters: CONTROL,
    steps.LiftFence: CONTROL,
    steps.StopEtcd: CONTROL | with_programs("sha256sum"),
    steps.StartEtcd: _START_ETCD,
    steps.UploadSource: SHELL,
    steps.StageData: SHELL | ARCHIVE | with_programs("sha256sum"),
    steps.CopyData: SHELL | ARCHIVE,
    steps.SetDataAside: _CHANGE_DATA,
    steps.PlaceData: _CHANGE_DATA | ARCHIVE | with_programs("sha256sum"),
    steps.RestoreControlPlaneFiles: SHELL,
    steps.ReplaceFiles: SHELL | with_programs("sha256sum"),
    steps.AwaitJoined: SHELL,
}
"""The needs of the shared steps. Those that are not listed run nothing on a node."""
