"""The table of platforms, with the rules that each platform supplies to the shared code.

Each part is imported on first use, so that a snapshot command does not load the rules for a recovery.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Collection, Mapping
from typing import TYPE_CHECKING, ClassVar, Literal

from etcd_dr.domain.layout import MACHINE_CONFIG_PATH
from etcd_dr.errors import UnsupportedFormat

if TYPE_CHECKING:
    from etcd_dr.domain.health.findings.platform import PlatformFindings
    from etcd_dr.domain.nodes.advice import PlatformAdvice
    from etcd_dr.domain.recovery.checks.platform import CheckRules
    from etcd_dr.domain.recovery.inspection.platform import AssessmentRules
    from etcd_dr.domain.recovery.planning.platform import PlanningRules
    from etcd_dr.domain.recovery.reporting.platform import ReportingRules
    from etcd_dr.domain.snapshots.platform import BackupRules

ConfigurablePlatform = Literal["static-pod", "systemd", "local", "pods"]
PlatformName = Literal[ConfigurablePlatform, "talos", "k3s", "rke2", "etcd", ""]
"""mypy checks that the table in each layer's `platforms.py` covers every name."""


class Platform(ABC):
    """One way to run etcd."""

    name: ClassVar[PlatformName]
    """The name in settings and stored records."""

    def __repr__(self) -> str:
        return f"{type(self).__name__}()"

    @property
    @abstractmethod
    def advice(self) -> PlatformAdvice: ...

    @property
    @abstractmethod
    def inspection(self) -> AssessmentRules: ...

    @property
    @abstractmethod
    def planning(self) -> PlanningRules: ...

    @property
    @abstractmethod
    def checks(self) -> CheckRules: ...

    @property
    def reporting(self) -> ReportingRules:
        from etcd_dr.domain.recovery.reporting.platform import ReportingRules

        return ReportingRules()

    @property
    def findings(self) -> PlatformFindings:
        from etcd_dr.domain.health.findings.platform import PlatformFindings

        return PlatformFindings()

    @property
    def backups(self) -> BackupRules:
        """Manifests do not record how etcd runs, so kubeadm's rules apply to all files from a node's file system."""
        from etcd_dr.domain.kubeadm.backups import KubeadmBackupRules

        return KubeadmBackupRules()


class Kubeadm(Platform):
    """etcd in the static pods of a kubeadm control plane."""

    name: ClassVar[PlatformName] = "static-pod"

    @property
    def advice(self) -> PlatformAdvice:
        from etcd_dr.domain.kubeadm.advice import StaticPodAdvice

        return StaticPodAdvice()

    @property
    def inspection(self) -> AssessmentRules:
        from etcd_dr.domain.kubeadm.assessment import StaticPodAssessmentRules

        return StaticPodAssessmentRules()

    @property
    def planning(self) -> PlanningRules:
        from etcd_dr.domain.kubeadm.planning import StaticPodPlanning

        return StaticPodPlanning()

    @property
    def checks(self) -> CheckRules:
        from etcd_dr.domain.kubeadm.checks import KubeadmCheckRules

        return KubeadmCheckRules()

    @property
    def reporting(self) -> ReportingRules:
        from etcd_dr.domain.kubeadm.reporting import KubeadmReporting

        return KubeadmReporting()

    @property
    def findings(self) -> PlatformFindings:
        from etcd_dr.domain.kubeadm.findings import StaticPodFindings

        return StaticPodFindings()


class Systemd(Kubeadm):
    """etcd as a systemd unit. If its nodes also run Kubernetes, as with Kubespray, kubeadm has set that up."""

    name: ClassVar[PlatformName] = "systemd"

    @property
    def advice(self) -> PlatformAdvice:
        from etcd_dr.domain.systemd.advice import SystemdAdvice

        return SystemdAdvice()

    @property
    def inspection(self) -> AssessmentRules:
        from etcd_dr.domain.kubeadm.assessment import KubeadmAssessmentRules

        return KubeadmAssessmentRules()

    @property
    def planning(self) -> PlanningRules:
        from etcd_dr.domain.systemd.planning import SystemdPlanning

        return SystemdPlanning()

    @property
    def checks(self) -> CheckRules:
        from etcd_dr.domain.systemd.checks import SystemdCheckRules

        return SystemdCheckRules()

    @property
    def findings(self) -> PlatformFindings:
        from etcd_dr.domain.kubeadm.findings import KubeadmControlPlaneFindings

        return KubeadmControlPlaneFindings()


class Talos(Platform):
    """etcd on Talos nodes, which have a machine API instead of a shell."""

    name: ClassVar[PlatformName] = "talos"

    @property
    def advice(self) -> PlatformAdvice:
        from etcd_dr.domain.talos.advice import TalosAdvice

        return TalosAdvice()

    @property
    def inspection(self) -> AssessmentRules:
        from etcd_dr.domain.talos.assessment import TalosAssessmentRules

        return TalosAssessmentRules()

    @property
    def planning(self) -> PlanningRules:
        from etcd_dr.domain.talos.planning import TalosPlanning

        return TalosPlanning()

    @property
    def checks(self) -> CheckRules:
        from etcd_dr.domain.talos.checks import TalosCheckRules

        return TalosCheckRules()

    @property
    def reporting(self) -> ReportingRules:
        from etcd_dr.domain.talos.reporting import TalosReporting

        return TalosReporting()

    @property
    def findings(self) -> PlatformFindings:
        from etcd_dr.domain.talos.findings import TalosFindings

        return TalosFindings()

    @property
    def backups(self) -> BackupRules:
        from etcd_dr.domain.talos.backups import TalosBackupRules

        return TalosBackupRules()


class Pods(Platform):
    """etcd in a StatefulSet."""

    name: ClassVar[PlatformName] = "pods"

    @property
    def advice(self) -> PlatformAdvice:
        from etcd_dr.domain.pods.advice import StatefulSetAdvice

        return StatefulSetAdvice()

    @property
    def inspection(self) -> AssessmentRules:
        from etcd_dr.domain.pods.assessment import PodAssessmentRules

        return PodAssessmentRules()

    @property
    def planning(self) -> PlanningRules:
        from etcd_dr.domain.pods.planning import PodPlanning

        return PodPlanning()

    @property
    def checks(self) -> CheckRules:
        from etcd_dr.domain.recovery.checks.platform import CheckRules

        return CheckRules()

    @property
    def reporting(self) -> ReportingRules:
        from etcd_dr.domain.pods.reporting import PodReporting

        return PodReporting()

    @property
    def findings(self) -> PlatformFindings:
        from etcd_dr.domain.pods.findings import StatefulSetFindings

        return StatefulSetFindings()


class PlainEtcd(Platform):
    """etcd of which only the API is known, such as the source of a snapshot."""

    name: ClassVar[PlatformName] = "etcd"

    @property
    def advice(self) -> PlatformAdvice:
        from etcd_dr.domain.nodes.advice import PlatformAdvice

        return PlatformAdvice()

    @property
    def inspection(self) -> AssessmentRules:
        from etcd_dr.domain.recovery.inspection.platform import ShellAssessmentRules

        return ShellAssessmentRules()

    @property
    def planning(self) -> PlanningRules:
        from etcd_dr.domain.recovery.planning.platform import ShellPlanning

        return ShellPlanning()

    @property
    def checks(self) -> CheckRules:
        from etcd_dr.domain.recovery.checks.platform import CheckRules

        return CheckRules()


class Unconfigured(PlainEtcd):
    """A cluster whose nodes are neither configured nor detected."""

    name: ClassVar[PlatformName] = ""

    @property
    def advice(self) -> PlatformAdvice:
        from etcd_dr.domain.nodes.advice import UnconfiguredAdvice

        return UnconfiguredAdvice()


class Local(PlainEtcd):
    """etcd processes on this machine, for the demo and the tests."""

    name: ClassVar[PlatformName] = "local"

    @property
    def advice(self) -> PlatformAdvice:
        from etcd_dr.domain.local.advice import LocalAdvice

        return LocalAdvice()


class K3s(PlainEtcd):
    """etcd embedded in a k3s server."""

    name: ClassVar[PlatformName] = "k3s"

    @property
    def advice(self) -> PlatformAdvice:
        from etcd_dr.domain.k3s.advice import K3sAdvice

        return K3sAdvice()

    @property
    def backups(self) -> BackupRules:
        from etcd_dr.domain.k3s.backups import K3sBackupRules

        return K3sBackupRules()


class Rke2(PlainEtcd):
    """etcd in a static pod that an RKE2 server manages."""

    name: ClassVar[PlatformName] = "rke2"

    @property
    def advice(self) -> PlatformAdvice:
        from etcd_dr.domain.rke2.advice import Rke2Advice

        return Rke2Advice()


KUBEADM = Kubeadm()
TALOS = Talos()
PLAIN_ETCD = PlainEtcd()
PLATFORMS: Mapping[str, Platform] = {
    platform.name: platform
    for platform in (K3s(), Local(), Pods(), Rke2(), KUBEADM, Systemd(), TALOS, PLAIN_ETCD, Unconfigured())
}


def get_platform(name: str) -> Platform:
    """Return the platform of a configuration or a plan. Raises UnsupportedFormat if a later release has added it."""
    if name not in PLATFORMS:
        raise UnsupportedFormat(
            f"this release of etcd-dr does not support the platform {name!r}",
            next_step="Use the release of etcd-dr that created the plan, or a later one.",
        )
    return PLATFORMS[name]


def platform_of_source(source: str) -> Platform:
    """Return the platform that a snapshot comes from. An imported snapshot can have any text as its source."""
    return PLATFORMS.get(source, PLAIN_ETCD)


def platform_of_files(paths: Collection[str]) -> Platform:
    """Return the platform that one node's control-plane files belong to."""
    return TALOS if MACHINE_CONFIG_PATH in paths else KUBEADM
