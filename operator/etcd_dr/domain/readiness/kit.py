"""The contents and checks of the break-glass kit, which is kept outside the cluster for use in a recovery.

A kit contains no secrets. It lists the required files by path and identifies private keys by their public keys.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from enum import StrEnum

from etcd_dr.domain.changes.findings import judge_changes
from etcd_dr.domain.changes.recording import KnownChanges
from etcd_dr.domain.findings import Severity
from etcd_dr.domain.nodes.distributions import Server
from etcd_dr.domain.retention.policy import Stay
from etcd_dr.domain.signatures import Signer, principal
from etcd_dr.domain.snapshots.catalogue import Catalogue
from etcd_dr.domain.snapshots.judgement import Judgement
from etcd_dr.domain.snapshots.key_files import ClosedSecrets
from etcd_dr.domain.snapshots.keys import KeysAtHand, NeededKey, missing_for_the_next, needed_keys
from etcd_dr.domain.snapshots.manifest import TopologyMember
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.text import count, long_duration, moment
from etcd_dr.errors import EtcdDrError
from etcd_dr.hints import ShellCommand, hint

CONFIG_NAME = "etcd-dr.yaml"
PAGE_NAME = "RECOVER.md"
SUMS_NAME = "SHA256SUMS"
FACTS_NAME = "kit.json"
SCRIPT_NAME = "moment.py"
NODES_CHECK = "nodes"
"""The name of the node access check, which reports a warning if access could not be tested."""
MAKE_ANEW = hint("Create the kit again:", ShellCommand("etcd-dr kit create DIRECTORY"))


class KitResult(StrEnum):
    """The outcome of a kit check.

    `FAILED` means that a recovery could not start. `WARNING` means that it could, but a problem needs attention.
    `SKIPPED` means that the check does not apply or an earlier result prevented it from running.
    """

    PASSED = "passed"
    WARNING = "warning"
    FAILED = "failed"
    LEFT_OUT = "left-out"


@dataclass(frozen=True, slots=True)
class KitCheck:
    """The result of one kit check, with a hint if action is needed."""

    name: str
    result: KitResult
    detail: str
    next_step: str = ""


def passed(name: str, detail: str, next_step: str = "") -> KitCheck:
    return KitCheck(name, KitResult.PASSED, detail, next_step)


def warned(name: str, detail: str, next_step: str = "") -> KitCheck:
    return KitCheck(name, KitResult.WARNING, detail, next_step)


def failed(name: str, detail: str, next_step: str = "") -> KitCheck:
    return KitCheck(name, KitResult.FAILED, detail, next_step)


def left_out(name: str, detail: str, next_step: str = "") -> KitCheck:
    return KitCheck(name, KitResult.LEFT_OUT, detail, next_step)


@dataclass(frozen=True, slots=True)
class KitFile:
    """A file that the configuration refers to but the kit does not include. `setting` is the configuration key."""

    setting: str
    path: str


@dataclass(frozen=True, slots=True)
class KitArchive:
    """A self-contained etcd-dr archive for machines without Python, etcd binaries or network access."""

    name: str
    """The file name, such as `etcd-dr-0.1.0-linux-amd64.tar.gz`."""
    etcd_minors: tuple[str, ...]
    unpacked_bytes: int

    @property
    def directory(self) -> str:
        """The top-level directory in the archive."""
        return self.name.partition("-linux-")[0]


@dataclass(frozen=True, slots=True)
class KitFacts:
    """The inputs for creating a kit. `server_version` and `topology` come from the newest verified snapshot, if any."""

    cluster: str
    store_url: str
    """The store URL that is written to kit.json."""
    store_said: str
    """The store URL as a shell argument for `--store`, including the endpoint."""
    made_at: datetime
    made_by: str
    tool_version: str
    recipients: tuple[str, ...]
    is_encrypted: bool
    files: tuple[KitFile, ...]
    server_version: str | None = None
    snapshot_id: str | None = None
    topology: tuple[TopologyMember, ...] = ()
    nodes: tuple[str, ...] = ()
    companions: tuple[str, ...] = field(default=())
    other_keys: tuple[NeededKey, ...] = ()
    """The keys required by snapshots that are not encrypted to any of `recipients`."""
    next_recipients: tuple[str, ...] = ()
    """The configured recipients, if existing snapshots are not encrypted to them yet."""
    signers: tuple[Signer, ...] = ()
    """The trusted signers. If this is empty, snapshots are accepted without a signature check."""
    platform: str = "etcd"
    """The platform that runs etcd, according to the newest verified snapshot."""
    covered_until: datetime | None = None
    """The end of the change log when the kit was created, or None if changes are not recorded."""
    server: Server | None = None
    """The k3s or RKE2 server whose restore command must be used, or None if etcd's standard tools apply."""
    archive: KitArchive | None = None


def worst(checks: Sequence[KitCheck]) -> KitResult:
    """Return the most severe result among the checks. Skipped checks count as passed."""
    results = {check.result for check in checks}
    return next((result for result in (KitResult.FAILED, KitResult.WARNING) if result in results), KitResult.PASSED)


def judged_check(name: str, evaluation: Judgement) -> KitCheck:
    """Convert a snapshot or drill evaluation to a passed check or a warning."""
    return (passed if evaluation.is_well else warned)(name, evaluation.summary, evaluation.next_step)


def key_file_check(newest: Snapshot, undecryptable: ClosedSecrets | None) -> KitCheck | None:
    """Report whether the EncryptionConfiguration decrypts the snapshot's Secrets. Return None if it was not tested."""
    if undecryptable is not None:
        return warned("encrypted Secrets", undecryptable.summary, undecryptable.next_step)
    if not newest.manifest.key_files:
        return None
    return passed("encrypted Secrets", f"the API server's EncryptionConfiguration decrypts the Secrets in {newest.id}")


def signer_check(catalogue: Catalogue) -> KitCheck:
    """Check that the kit trusts the signer of the newest snapshots.

    Call this only if the kit has trusted signers or the snapshots are signed.
    """
    newest = catalogue.newest_proven
    untrusted = catalogue.unsigned
    if catalogue.is_signed_unasked:
        return warned(
            "signers",
            "the snapshots are signed, but the kit has no trusted signer configured and would accept any snapshot",
            hint(
                "Add the signer's public key to trust.signers, then create the kit again:",
                ShellCommand("etcd-dr kit create DIRECTORY"),
            ),
        )
    next_step = hint(
        "If the signing key was changed, create the kit again:",
        ShellCommand("etcd-dr kit create DIRECTORY"),
        "Otherwise, check who signed each snapshot:",
        ShellCommand("etcd-dr snapshot list"),
    )
    if newest is None:
        return failed(
            "signers",
            f"no snapshot has a signature that the kit trusts ({count(len(untrusted), 'snapshot')} checked)",
            next_step,
        )
    if later := [snapshot for snapshot in untrusted if snapshot.taken_at > newest.taken_at]:
        detail = (
            f"the newest usable snapshot is {newest.id}; the kit found no trusted signature on "
            f"{count(len(later), 'newer snapshot')}"
        )
        return warned("signers", detail, next_step)
    return passed("signers", f"{newest.id} is {newest.vouching.summary}")


def log_check(changes: KnownChanges, problem: EtcdDrError | None, *, proven_at: datetime) -> KitCheck:
    """Check that the change log is current and readable.

    Problems are only warnings, because a recovery can fall back to the newest snapshot.
    """
    if problem is not None:
        return warned("log of changes", f"cannot read the newest changes: {problem}", problem.next_step)
    findings = [
        finding for finding in judge_changes(changes, proven_at=proven_at) if finding.severity is not Severity.INFO
    ]
    if findings:
        return warned("log of changes", "; ".join(finding.summary for finding in findings), findings[0].next_step)
    if changes.newest is None or changes.age is None:
        return left_out("log of changes", "continuous recording has just started")
    gaps = f", except for {count(len(changes.times) - 1, 'gap')}" if len(changes.times) > 1 else ""
    times = (
        f"point-in-time recovery is possible from {moment(changes.times[0].since)} until {long_duration(changes.age)} "
        f"ago{gaps}"
    )
    return passed("log of changes", f"{times}; the available keys can read the newest changes")


def other_keys_check(
    snapshots: Sequence[Snapshot],
    keys: KeysAtHand,
    *,
    tried_id: str,
    stay_of: Callable[[NeededKey], Stay | None] = lambda _: None,
) -> KitCheck | None:
    """Check that the available keys can decrypt all retained snapshots. Return None if there is nothing to report.

    The key of snapshot `tested_id` is skipped because a separate check covers it. `retention_of` returns how long the
    snapshots that require a given key will be retained.
    """
    missing_keys = needed_keys(snapshots, keys)
    other_keys = [key for key in missing_keys if tried_id not in key.snapshot_ids]
    if missing_keys and not other_keys:
        return None
    if other_keys:
        details = [str(part) for key in other_keys for part in (key.summary, stay_of(key)) if part is not None]
        build_check = left_out if other_keys[0].is_at_hand is None else warned
        return build_check("all snapshots", "; ".join(details), other_keys[0].next_step)
    if missing_recipients := missing_for_the_next(snapshots, keys):
        recipients = " or ".join(sorted(missing_recipients))
        detail = f"new snapshots will require the private key for {recipients}, which is not available"
        return warned("all snapshots", detail, "Keep that private key with the kit as well.")
    if len(snapshots) < 2 or not keys.recipients or not any(snapshot.locks for snapshot in snapshots):
        return None
    return passed("all snapshots", f"the available keys can decrypt all {len(snapshots)} snapshots")


def topology_check(kit_urls: Sequence[str], snapshot_urls: Sequence[str]) -> KitCheck:
    """Compare the peer URLs recorded in the kit with those in the newest snapshot."""
    removed = sorted(set(kit_urls) - set(snapshot_urls))
    added = sorted(set(snapshot_urls) - set(kit_urls))
    if not removed and not added:
        return passed("members", f"{PAGE_NAME} matches the newest snapshot ({count(len(snapshot_urls), 'member')})")
    changes = [f"{label}: {', '.join(urls)}" for label, urls in (("removed", removed), ("added", added)) if urls]
    return warned("members", f"the members have changed since the kit was created ({'; '.join(changes)})", MAKE_ANEW)


def allowed_signers(signers: Sequence[Signer]) -> str:
    """Return the contents of an OpenSSH `allowed_signers` file, with one line per key."""
    return "".join(f"{principal(signer.name)} {signer.key}\n" for signer in signers)
