"""The rules for the control-plane files of kubeadm nodes."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from etcd_dr.domain.findings import Finding, Severity
from etcd_dr.domain.kubeadm.etcd_service import UNIT_FILE
from etcd_dr.domain.kubeadm.kubelet_settings import KUBELET_FILES
from etcd_dr.domain.kubeadm.pod_access import mount_hint
from etcd_dr.domain.kubeadm.reprovision_files import select_reprovision_files
from etcd_dr.domain.nodes.expectations import ReprovisionProblem
from etcd_dr.domain.snapshots.control_plane_files import ControlPlaneFile
from etcd_dr.domain.snapshots.manifest import ControlPlaneFilesFacts
from etcd_dr.domain.snapshots.platform import NEW_SNAPSHOT_HINT, BackupRules
from etcd_dr.domain.snapshots.reprovision_check import ReprovisionCode
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.static_pod_files import is_below
from etcd_dr.domain.text import escape_unprintable
from etcd_dr.hints import ShellCommand, hint

# The files needed to reprovision a kubeadm control-plane node (kubeadm's constants.go). A missing file is not an error,
# because not every kubeadm setup creates all of them.
KUBEADM_FILES = (
    *(f"/etc/kubernetes/manifests/{n}.yaml" for n in ("etcd", "kube-apiserver", "kube-controller-manager")),
    "/etc/kubernetes/manifests/kube-scheduler.yaml",
    *(
        f"/etc/kubernetes/pki/{name}.{kind}"
        for name in (
            "ca",
            "front-proxy-ca",
            "front-proxy-client",
            "apiserver",
            "apiserver-etcd-client",
            "apiserver-kubelet-client",
            "etcd/ca",
            "etcd/server",
            "etcd/peer",
            "etcd/healthcheck-client",
        )
        for kind in ("crt", "key")
    ),
    "/etc/kubernetes/pki/sa.key",
    "/etc/kubernetes/pki/sa.pub",
    *(f"/etc/kubernetes/{n}.conf" for n in ("admin", "super-admin", "controller-manager", "scheduler", "kubelet")),
)


_ENABLE_FILES = "With Helm, set `kubeadm: true`. Otherwise, set `control_plane_files.kubeadm: true` in etcd-dr.yaml."
_NEXT_STEPS: dict[str, str] = {
    ReprovisionCode.SETTINGS_UNREADABLE: hint(
        "Upload the settings again with `kubeadm init phase upload-config all --config FILE`.",
        NEW_SNAPSHOT_HINT,
    ),
    ReprovisionCode.VERSION_CONFLICT: hint(
        "Finish the upgrade with `kubeadm upgrade apply` on one control-plane node and `kubeadm upgrade node` on the "
        "others. If you did not start an upgrade or want to undo it, see `etcd-dr docs runbooks/snapshots`.",
        NEW_SNAPSHOT_HINT,
    ),
    ReprovisionCode.EXTERNAL_ETCD: hint(
        "Keep the means to install etcd, its certificates and the control plane on new machines outside the cluster. "
        "etcd-dr can then restore the data.",
        "If etcd runs on the control-plane nodes and the operator does not store its files, add this Helm value:",
        ShellCommand("kubeadmHostPaths: [/etc]"),
    ),
    ReprovisionCode.MANIFESTS_MISSING: hint(_ENABLE_FILES, NEW_SNAPSHOT_HINT),
}
_DATA_CODES = (
    ReprovisionCode.SETTINGS_UNREADABLE,
    ReprovisionCode.VERSION_CONFLICT,
    ReprovisionCode.EXTERNAL_ETCD,
    ReprovisionCode.KMS,
    ReprovisionCode.NOT_KUBEADM,
)
"""The problems of a kubeadm snapshot that do not depend on which files are used."""


class KubeadmBackupRules(BackupRules):
    store_files_hint = hint(_ENABLE_FILES, NEW_SNAPSHOT_HINT)

    def is_service_override(self, path: str) -> bool:
        return path in KUBELET_FILES or is_below(path, f"{UNIT_FILE}.d")

    def api_server_certificate(self, files: Sequence[ControlPlaneFile]) -> str:
        return f"{select_reprovision_files(files).certificates_directory}/apiserver.crt"

    def combine_problems(
        self,
        snapshot: Snapshot,
        own_problems: Sequence[ReprovisionProblem],
        file_problems: Sequence[ReprovisionProblem],
    ) -> Sequence[ReprovisionProblem] | None:
        data_problems = [problem for problem in own_problems if problem.code in _DATA_CODES]
        if snapshot.control_plane is None:
            return data_problems or None
        return [*data_problems, *(problem for problem in file_problems if problem.code not in _DATA_CODES)]

    def check_uncollected(
        self, control_plane_files: ControlPlaneFilesFacts | None, *, reported: Sequence[ReprovisionProblem]
    ) -> Iterator[Finding]:
        """Report a file that no node supplied. It may be part of a directory that a static pod mounts."""
        if control_plane_files is None:
            return
        accounted = {_path_of(file.name) for file in control_plane_files.files}
        accounted |= {path for problem in reported for path in problem.paths}
        for file in control_plane_files.missing:
            path = _path_of(file.name)
            if not any(is_below(other, path) for other in accounted):
                summary = f"reprovisioning may need {path}, which could not be collected: {file.reason}"
                yield Finding(
                    ReprovisionCode.FILE_MISSING,
                    Severity.UNKNOWN,
                    escape_unprintable(summary),
                    _missing_files_hint([path]),
                )
                return

    def next_step(self, problem: ReprovisionProblem) -> str:
        if problem.code == ReprovisionCode.FILE_MISSING:
            return _missing_files_hint(problem.paths)
        if problem.code == ReprovisionCode.IDENTITY_MISSING:
            return hint(_ENABLE_FILES, mount_hint(problem.paths), NEW_SNAPSHOT_HINT)
        return _NEXT_STEPS.get(problem.code) or super().next_step(problem)


def _path_of(control_plane_file_name: str) -> str:
    return f"/{control_plane_file_name.partition('/')[2]}"


def _missing_files_hint(paths: Sequence[str]) -> str:
    mounts = mount_hint(paths)
    if mounts is not None:
        return hint(mounts, "Without Helm, set `control_plane_files.kubeadm: true` in etcd-dr.yaml.", NEW_SNAPSHOT_HINT)
    return hint(f"{_ENABLE_FILES} If that is set, see `etcd-dr docs runbooks/snapshots`.", NEW_SNAPSHOT_HINT)
