"""Determines whether a backup can bring the same cluster back after all of its machines are lost.

The answer is separate from the readiness verdict, which assumes that the nodes still exist. It is `yes` only if every
check ran and passed. It is `no` only if the backup is certain to be insufficient for a rebuild by etcd-dr, because
an alert fires for it. Anything that the user may keep elsewhere, such as a Talos secrets bundle, makes it `unknown`.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from enum import StrEnum

from etcd_dr.domain.findings import Finding, Severity, worst_first, worst_severity
from etcd_dr.domain.kubeadm.pod_access import mount_hint
from etcd_dr.domain.nodes.expectations import RebuildProblem
from etcd_dr.domain.snapshots.file_coverage import FileCoverage, machine_config_host
from etcd_dr.domain.snapshots.file_sources import describe_node_changes, describe_secret_changes, find_files_snapshot
from etcd_dr.domain.snapshots.manifest import CompanionsFacts
from etcd_dr.domain.snapshots.rebuild_check import RebuildCode
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.static_pod_files import is_below
from etcd_dr.domain.text import escape_unprintable
from etcd_dr.hints import ShellCommand, hint

_NEW_SNAPSHOT = hint("Then take a new snapshot:", ShellCommand("etcd-dr snapshot save"))
_ENABLE_FILES = "With Helm, set `kubeadm: true`. Otherwise, set `control_plane_files.kubeadm: true` in etcd-dr.yaml."
_NEXT_STEPS: dict[str, str] = {
    RebuildCode.FILES_UNREADABLE: hint(
        "Take a new snapshot to store the files again:", ShellCommand("etcd-dr snapshot save")
    ),
    RebuildCode.CA_MISMATCH: hint(
        "Check that the files come from a node of this cluster. If you rotated the CA, also update the ConfigMap.",
        _NEW_SNAPSHOT,
    ),
    RebuildCode.KEY_MISMATCH: hint("Copy the matching pair of files from another control-plane node.", _NEW_SNAPSHOT),
    RebuildCode.SECRETS_UNREADABLE: hint(
        "Store the EncryptionConfiguration with the snapshots. If it lacks a key, do not restart kube-apiserver, which "
        "may hold the only copy. See:",
        ShellCommand("etcd-dr docs back-up-companion-files"),
    ),
    RebuildCode.SETTINGS_UNREADABLE: hint(
        "Upload the settings again with `kubeadm init phase upload-config all --config FILE`.",
        _NEW_SNAPSHOT,
    ),
    RebuildCode.VERSION_CONFLICT: hint(
        "Finish the upgrade with `kubeadm upgrade apply` on one control-plane node and `kubeadm upgrade node` on the "
        "others. If you did not start an upgrade or want to undo it, see `etcd-dr docs runbooks/snapshots`.",
        _NEW_SNAPSHOT,
    ),
    RebuildCode.EXTERNAL_ETCD: hint(
        "Keep the means to install etcd, its certificates and the control plane on new machines outside the cluster. "
        "etcd-dr can then restore the data.",
        "If etcd runs on the control-plane nodes and the operator does not store its files, add this Helm value:",
        ShellCommand("kubeadmHostPaths: [/etc]"),
    ),
    RebuildCode.NOT_CHECKED: hint(
        "Check them on a machine that has the key:", ShellCommand("etcd-dr drill run --identity KEYFILE")
    ),
    RebuildCode.EXTERNAL_CA: hint(
        "Keep the CA keys available for a rebuild, or be prepared to set up new machines yourself. See:",
        ShellCommand("etcd-dr docs hardened-clusters"),
    ),
    RebuildCode.KMS: "Make sure that the KMS, its key and its plugin are available without this cluster's machines.",
    RebuildCode.MANIFESTS_MISSING: hint(_ENABLE_FILES, _NEW_SNAPSHOT),
    RebuildCode.NOT_KUBEADM: "Keep the files that your distribution needs, such as its CA keys or its server token, "
    "outside the cluster, or list them under `control_plane_files`.",
}
_SAVE_CONFIGS = hint(
    "To store the current machine configurations, take a snapshot on a workstation, with encryption and a talosconfig "
    "that has the os:admin role:",
    ShellCommand("etcd-dr snapshot save"),
)
_TALOS_NEXT_STEPS: dict[str, str] = {
    RebuildCode.FILES_UNREADABLE: _SAVE_CONFIGS,
    RebuildCode.CA_MISMATCH: hint("Check that the nodes have this cluster's CAs.", _SAVE_CONFIGS),
    RebuildCode.SECRETS_UNREADABLE: hint("Check that the nodes have this cluster's encryption key.", _SAVE_CONFIGS),
    RebuildCode.VERSION_CONFLICT: hint(
        "Set the installer image in each node's configuration to the Talos version that the node runs.", _SAVE_CONFIGS
    ),
}
_DATA_CODES = (
    RebuildCode.SETTINGS_UNREADABLE,
    RebuildCode.VERSION_CONFLICT,
    RebuildCode.EXTERNAL_ETCD,
    RebuildCode.KMS,
    RebuildCode.NOT_KUBEADM,
)
"""The problems of a kubeadm snapshot that do not depend on which files are used."""
_NOT_CHECKED = RebuildProblem(
    code=RebuildCode.NOT_CHECKED,
    summary="the files that a rebuild needs have not been checked for this snapshot",
    is_unknown=True,
)


class RebuildAnswer(StrEnum):
    """The answer that follows from the most severe reason."""

    YES = "yes"
    UNKNOWN = "unknown"
    NO = "no"

    @classmethod
    def of(cls, severity: Severity) -> RebuildAnswer:
        return {Severity.CRITICAL: cls.NO, Severity.UNKNOWN: cls.UNKNOWN}.get(severity, cls.YES)


@dataclass(frozen=True, slots=True)
class RebuildStatus:
    """Whether a backup survives the loss of all machines. `reasons` lists the most severe first."""

    reasons: tuple[Finding, ...]

    @property
    def answer(self) -> RebuildAnswer:
        return RebuildAnswer.of(worst_severity(self.reasons))

    @property
    def has_usable_snapshot(self) -> bool:
        """Whether a snapshot is known to be restorable. If not, its files were not evaluated."""
        return all(reason.code != RebuildCode.NO_SNAPSHOT for reason in self.reasons)


def without_usable_snapshot(*, is_certain: bool) -> RebuildStatus:
    if is_certain:
        return RebuildStatus((Finding(RebuildCode.NO_SNAPSHOT, Severity.CRITICAL, "no snapshot can be restored"),))
    summary = "it is unknown whether a snapshot of this cluster can be restored"
    return RebuildStatus((_unknown(RebuildCode.NO_SNAPSHOT, summary),))


def evaluate_rebuild(
    snapshot: Snapshot, snapshots: Sequence[Snapshot] = (), *, remote_stores: frozenset[str]
) -> RebuildStatus:
    """Evaluate a restorable snapshot. Missing control-plane files are taken from `snapshots`.

    `remote_stores` lists the stores that do not appear to be on the machines.
    """
    files = find_files_snapshot(snapshot, snapshots)
    reasons = list(_check_files(snapshot, files, snapshots))
    if local := next((needed for needed in (snapshot, files) if not _is_remote(needed, remote_stores)), None):
        subject = "the snapshot" if local is snapshot else f"snapshot {files.id}, which has the control-plane files,"
        reasons.append(
            _unknown(
                RebuildCode.STORE_LOCATION,
                f"{subject} is only in a directory or at a cluster-local address, so it may be lost with the machines",
                hint(
                    "If the store depends on the cluster's machines, add a copy elsewhere. See:",
                    ShellCommand("etcd-dr docs copy-to-a-second-store"),
                ),
            )
        )
    return RebuildStatus(worst_first(reasons))


def _is_remote(snapshot: Snapshot, remote_stores: frozenset[str]) -> bool:
    holders = {place.store for place in snapshot.locations if not (place.damage or place.read_failure)}
    return bool(holders & remote_stores if snapshot.locations else remote_stores)


def _unknown(code: str, summary: str, next_step: str = "") -> Finding:
    return Finding(code, Severity.UNKNOWN, summary, next_step)


def _check_files(snapshot: Snapshot, files: Snapshot, snapshots: Sequence[Snapshot]) -> Iterator[Finding]:
    expects = snapshot.expects
    manifest = snapshot.manifest
    if expects is not None and expects.is_kubernetes is False:
        return  # etcd's data does not depend on any file. New members can use new certificates.
    if snapshot.companions_failure is not None:
        summary = f"cannot read the snapshot's control-plane files: {snapshot.companions_failure.message}"
        yield _unknown(RebuildCode.FILES_UNREADABLE, summary, _NEXT_STEPS[RebuildCode.FILES_UNREADABLE])
    if manifest.source.kind == "import":
        yield _unknown(
            RebuildCode.KEPT_ELSEWHERE,
            "another tool took the snapshot, so etcd-dr has none of the control plane's keys",
            "Keep the cluster's CA keys and its service account key outside the cluster.",
        )
        return
    is_talos = _is_talos(snapshot)
    if is_talos:
        yield from _check_machine_configs(files)
        if not files.summary.machine_config_hosts:
            return
    problems = _recorded_problems(snapshot, files)
    changes = list(describe_node_changes(snapshot, files))
    if problems is None and files is not snapshot:
        problems = _inherited_problems(snapshot, files, snapshots)
        changes += describe_secret_changes(snapshot, files)
    for problem in (_NOT_CHECKED,) if problems is None else problems:
        yield _to_reason(problem, is_talos=is_talos)
    if problems is not None and not is_talos:
        yield from _check_uncollected(files.manifest.companions, reported=problems)
    if files is not snapshot:
        yield _describe_older_files(files, changes)


def _is_talos(snapshot: Snapshot) -> bool:
    return snapshot.summary.source_kind == "talos"


def _recorded_problems(snapshot: Snapshot, files: Snapshot) -> Sequence[RebuildProblem] | None:
    """Return the result of checking the data of `snapshot` with the files of `files`, or None if there is none."""
    for expects in (snapshot.expects, snapshot.manifest.expects):
        if expects is None or (expects.rebuild_files_from or snapshot.summary.id) != files.summary.id:
            continue
        if _is_talos(snapshot) and expects.control_plane is None:  # The machine configurations were not compared.
            return [problem for problem in expects.rebuild or () if problem.code != RebuildCode.NOT_KUBEADM] or None
        return expects.rebuild
    return None


def _inherited_problems(
    snapshot: Snapshot, files: Snapshot, snapshots: Sequence[Snapshot]
) -> Sequence[RebuildProblem] | None:
    """Combine the snapshot's own result with the latest result for the files, or return None if either is missing."""
    checked = [other for other in snapshots if other.order > files.order and other.decrypted_at is not None]
    checked = sorted([files, *checked], key=lambda other: other.decrypted_at or other.taken_at, reverse=True)
    results = (_recorded_problems(other, files) for other in checked)
    file_problems = next((result for result in results if result is not None), None)
    own_problems = _recorded_problems(snapshot, snapshot)
    if file_problems is None or own_problems is None:
        return None
    if _is_talos(snapshot):
        return list(dict.fromkeys((*own_problems, *file_problems)))
    data_problems = [problem for problem in own_problems if problem.code in _DATA_CODES]
    if snapshot.control_plane is None:
        return data_problems or None
    return [*data_problems, *(problem for problem in file_problems if problem.code not in _DATA_CODES)]


def _describe_older_files(files: Snapshot, changes: Sequence[str]) -> Finding:
    summary = f"a rebuild would use the control-plane files of snapshot {files.id}"
    if not changes:
        return Finding(RebuildCode.OLDER_FILES, Severity.INFO, f"{summary}, which lack any later edits")
    return _unknown(
        RebuildCode.FILES_OUTDATED,
        escape_unprintable(f"{summary}, but {', and '.join(changes)}"),
        _SAVE_CONFIGS if _is_talos(files) else hint(_ENABLE_FILES, _NEW_SNAPSHOT),
    )


def _check_machine_configs(files: Snapshot) -> Iterator[Finding]:
    companions = files.manifest.companions
    stored = files.summary.machine_config_hosts
    missing = [file for file in companions.missing if machine_config_host(file.name)] if companions else []
    if missing:
        yield Finding(
            RebuildCode.FILE_MISSING,
            Severity.UNKNOWN if stored else Severity.CRITICAL,
            f"the machine configuration of {machine_config_host(missing[0].name)} is not stored: {missing[0].reason}",
            hint("Check that the node responds.", _SAVE_CONFIGS),
        )
    elif not stored:
        yield _unknown(
            RebuildCode.KEPT_ELSEWHERE,
            "the store has no machine configuration with the cluster's current secrets",
            _SAVE_CONFIGS,
        )
    elif files.summary.file_coverage != FileCoverage.COMPLETE:
        yield _unknown(
            RebuildCode.FILE_MISSING,
            f"the machine configurations of only {len(stored)} of {len(files.manifest.topology)} members are stored",
            hint("Specify all control-plane nodes.", _SAVE_CONFIGS),
        )


def _check_uncollected(companions: CompanionsFacts | None, *, reported: Sequence[RebuildProblem]) -> Iterator[Finding]:
    """Report a file that no node supplied. It may be part of a directory that a static pod mounts."""
    if companions is None:
        return
    accounted = {_path_of(file.name) for file in companions.files}
    accounted |= {path for problem in reported for path in problem.paths}
    for file in companions.missing:
        path = _path_of(file.name)
        if not any(is_below(other, path) for other in accounted):
            summary = f"a rebuild may need {path}, which could not be collected: {file.reason}"
            yield _unknown(RebuildCode.FILE_MISSING, escape_unprintable(summary), _missing_files_hint([path]))
            return


def _path_of(companion_name: str) -> str:
    return f"/{companion_name.partition('/')[2]}"


def _to_reason(problem: RebuildProblem, *, is_talos: bool) -> Finding:
    next_step = _NEXT_STEPS.get(problem.code, "")
    if is_talos:
        next_step = _TALOS_NEXT_STEPS.get(problem.code, next_step)
    elif problem.code == RebuildCode.FILE_MISSING:
        next_step = _missing_files_hint(problem.paths)
    elif problem.code == RebuildCode.IDENTITY_MISSING:
        next_step = hint(_ENABLE_FILES, mount_hint(problem.paths), _NEW_SNAPSHOT)
    is_unknown = problem.is_unknown and problem.code != RebuildCode.EXTERNAL_CA  # Stored results can have both.
    severity = Severity.UNKNOWN if is_unknown else Severity.CRITICAL
    return Finding(problem.code, severity, escape_unprintable(problem.summary), next_step)


def _missing_files_hint(paths: Sequence[str]) -> str:
    mounts = mount_hint(paths)
    if mounts is not None:
        return hint(mounts, "Without Helm, set `control_plane_files.kubeadm: true` in etcd-dr.yaml.", _NEW_SNAPSHOT)
    return hint(f"{_ENABLE_FILES} If that is set, see `etcd-dr docs runbooks/snapshots`.", _NEW_SNAPSHOT)
