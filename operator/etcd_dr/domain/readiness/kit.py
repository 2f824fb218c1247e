"""The contents and checks of the break-glass kit, which is kept outside the cluster for use in a recovery.

A kit contains no secrets. It lists the required files by path and identifies private keys by their public keys.

`recover kit check` and `restore --dry-run` report one finding for each check, including the checks that passed. The
finding's code is the name of the check.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from datetime import datetime

from etcd_dr.domain.changes.findings import evaluate_change_log
from etcd_dr.domain.changes.recording import ChangeLogStatus
from etcd_dr.domain.findings import Finding, Severity
from etcd_dr.domain.nodes.distributions import DistributionServer
from etcd_dr.domain.retention.policy import RetentionForecast
from etcd_dr.domain.signatures import Signer, principal
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.keys import AvailableKeys, NeededKey, needed_keys, unavailable_next_recipients
from etcd_dr.domain.snapshots.manifest import TopologyMember
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.text import format_count, format_duration, format_timestamp
from etcd_dr.errors import EtcdDrError
from etcd_dr.hints import ShellCommand, hint

CONFIG_NAME = "etcd-dr.yaml"
PAGE_NAME = "RECOVER.md"
SUMS_NAME = "SHA256SUMS"
FACTS_NAME = "kit.json"
SCRIPT_NAME = "moment.py"
NODES_CHECK = "nodes"
RECREATE_KIT_HINT = hint("Create the kit again:", ShellCommand("etcd-dr recover kit create DIRECTORY"))


def passed_check(name: str, detail: str, next_step: str = "") -> Finding:
    return Finding(name, Severity.OK, detail, next_step)


def warning_check(name: str, detail: str, next_step: str = "") -> Finding:
    return Finding(name, Severity.WARNING, detail, next_step)


def failed_check(name: str, detail: str, next_step: str = "") -> Finding:
    """Report a problem that would block a recovery."""
    return Finding(name, Severity.CRITICAL, detail, next_step)


def skipped_check(name: str, detail: str, next_step: str = "") -> Finding:
    """Report a check that does not apply, or that could not run because of an earlier check's result."""
    return Finding(name, Severity.INFO, detail, next_step)


@dataclass(frozen=True, slots=True)
class KitFile:
    """A file that the configuration refers to but the kit does not include. `setting` is the configuration key."""

    setting: str
    path: str


@dataclass(frozen=True, slots=True)
class KitStore:
    """One of the cluster's stores. `argument` is its URL as a shell argument for `--store`."""

    name: str
    kind: str
    url: str
    argument: str
    credentials: str
    files: tuple[KitFile, ...] = ()


@dataclass(frozen=True, slots=True)
class KitArchive:
    """A self-contained etcd-dr archive for machines without Python, etcd binaries or network access."""

    name: str
    etcd_minors: tuple[str, ...]
    unpacked_bytes: int

    @property
    def directory(self) -> str:
        return self.name.partition("-linux-")[0]


@dataclass(frozen=True, slots=True)
class KitFacts:
    """The inputs for creating a kit. `server_version` and `topology` come from the newest verified snapshot, if any."""

    cluster: str
    store_url: str
    store_argument: str
    """The store URL as a shell argument for `--store`, including the endpoint."""
    created_at: datetime
    created_by: str
    tool_version: str
    recipients: tuple[str, ...]
    is_encrypted: bool
    files: tuple[KitFile, ...]
    server_version: str | None = None
    snapshot_id: str | None = None
    topology: tuple[TopologyMember, ...] = ()
    nodes: tuple[str, ...] = ()
    control_plane_files: tuple[str, ...] = field(default=())
    other_keys: tuple[NeededKey, ...] = ()
    """The keys required by snapshots that are not encrypted to any of `recipients`."""
    next_recipients: tuple[str, ...] = ()
    """The configured recipients, if existing snapshots are not encrypted to them yet."""
    signers: tuple[Signer, ...] = ()
    """The trusted signers. If this is empty, snapshots are accepted without a signature check."""
    platform: str = "etcd"
    covered_until: datetime | None = None
    """The end of the change log when the kit was created, or None if changes are not recorded."""
    server: DistributionServer | None = None
    """The k3s or RKE2 server whose restore command must be used, or None if the standard etcd tools are used."""
    archive: KitArchive | None = None
    stores: tuple[KitStore, ...] = ()
    """All stores, starting with the main store."""

    @property
    def redundant_stores(self) -> tuple[KitStore, ...]:
        """All stores if the cluster has copies, and otherwise none."""
        return self.stores if len(self.stores) > 1 else ()


def check_from_finding(name: str, finding: Finding) -> Finding:
    """Report a problem with the backups as a warning, because the kit itself is still usable."""
    return (passed_check if finding.is_ok else warning_check)(name, finding.summary, finding.next_step)


def check_encryption_config(newest: Snapshot, undecryptable: Finding | None) -> Finding | None:
    """Report whether the EncryptionConfiguration decrypts the snapshot's Secrets. Return None if it was not tested."""
    if undecryptable is not None:
        return warning_check("encrypted Secrets", undecryptable.summary, undecryptable.next_step)
    if not newest.manifest.key_files:
        return None
    return passed_check(
        "encrypted Secrets", f"the API server's EncryptionConfiguration decrypts the Secrets in {newest.id}"
    )


def check_signers(catalog: Catalog) -> Finding:
    """Check that the kit trusts the signer of the newest snapshots.

    Call this only if the kit has trusted signers or the snapshots are signed.
    """
    newest = catalog.newest_verified
    untrusted = catalog.unsigned
    if catalog.has_unchecked_signatures:
        return warning_check(
            "signers",
            "the snapshots are signed, but the kit has no trusted signer configured and would accept any snapshot",
            hint(
                "Add the signer's public key to trust.signers, then create the kit again:",
                ShellCommand("etcd-dr recover kit create DIRECTORY"),
            ),
        )
    next_step = hint(
        "If the signing key was changed, create the kit again:",
        ShellCommand("etcd-dr recover kit create DIRECTORY"),
        "Otherwise, check who signed each snapshot:",
        ShellCommand("etcd-dr snapshot list"),
    )
    if newest is None:
        return failed_check(
            "signers",
            f"no snapshot has a signature that the kit trusts ({format_count(len(untrusted), 'snapshot')} checked)",
            next_step,
        )
    if later := [snapshot for snapshot in untrusted if snapshot.taken_at > newest.taken_at]:
        detail = (
            f"the newest usable snapshot is {newest.id}; the kit found no trusted signature on "
            f"{format_count(len(later), 'newer snapshot')}"
        )
        return warning_check("signers", detail, next_step)
    return passed_check("signers", f"{newest.id} is {newest.signature.summary}")


def check_change_log(changes: ChangeLogStatus, problem: EtcdDrError | None, *, verified_at: datetime) -> Finding:
    """Check that the change log is up to date and readable.

    Any problem is reported as a warning rather than a failure, because a recovery can fall back to the newest snapshot.
    """
    if problem is not None:
        return warning_check("log of changes", f"cannot read the newest changes: {problem}", problem.next_step)
    findings = [
        finding
        for finding in evaluate_change_log(changes, newest_verified_at=verified_at)
        if finding.severity is not Severity.INFO
    ]
    if findings:
        return warning_check(
            "log of changes", "; ".join(finding.summary for finding in findings), findings[0].next_step
        )
    if changes.newest is None or changes.age is None:
        return skipped_check("log of changes", "continuous recording has just started")
    gaps = f", except for {format_count(len(changes.windows) - 1, 'gap')}" if len(changes.windows) > 1 else ""
    times = (
        f"point-in-time recovery is possible from {format_timestamp(changes.windows[0].since)} until "
        f"{format_duration(changes.age)} "
        f"ago{gaps}"
    )
    return passed_check("log of changes", f"{times}; the available keys can read the newest changes")


def check_other_keys(
    snapshots: Sequence[Snapshot],
    keys: AvailableKeys,
    *,
    tested_id: str,
    retention_of: Callable[[NeededKey], RetentionForecast | None] = lambda _: None,
) -> Finding | None:
    """Check that the available private keys can decrypt all retained snapshots.

    The key for the snapshot identified by `tested_id` is skipped, because it is checked separately. Returns None if
    there is nothing to report.
    """
    missing_keys = needed_keys(snapshots, keys)
    other_keys = [key for key in missing_keys if tested_id not in key.snapshot_ids]
    if missing_keys and not other_keys:
        return None
    if other_keys:
        details = [str(part) for key in other_keys for part in (key.summary, retention_of(key)) if part is not None]
        build_check = skipped_check if other_keys[0].is_available is None else warning_check
        return build_check("all snapshots", "; ".join(details), other_keys[0].next_step)
    if missing_recipients := unavailable_next_recipients(snapshots, keys):
        recipients = " or ".join(sorted(missing_recipients))
        detail = f"new snapshots will require the private key for {recipients}, which is not available"
        return warning_check("all snapshots", detail, "Keep that private key with the kit as well.")
    if len(snapshots) < 2 or not keys.recipients or not any(snapshot.recipient_sets for snapshot in snapshots):
        return None
    return passed_check("all snapshots", f"the available keys can decrypt all {len(snapshots)} snapshots")


def check_topology(kit_urls: Sequence[str], snapshot_urls: Sequence[str]) -> Finding:
    removed = sorted(set(kit_urls) - set(snapshot_urls))
    added = sorted(set(snapshot_urls) - set(kit_urls))
    if not removed and not added:
        return passed_check(
            "members", f"{PAGE_NAME} matches the newest snapshot ({format_count(len(snapshot_urls), 'member')})"
        )
    changes = [f"{label}: {', '.join(urls)}" for label, urls in (("removed", removed), ("added", added)) if urls]
    return warning_check(
        "members", f"the members have changed since the kit was created ({'; '.join(changes)})", RECREATE_KIT_HINT
    )


def allowed_signers(signers: Sequence[Signer]) -> str:
    return "".join(f"{principal(signer.name)} {signer.key}\n" for signer in signers)
