"""Reads stored Talos machine configurations, and applies them to machines in maintenance mode.

- A configuration exists only in memory. The plan identifies it by its snapshot, its file name and its digest.
- A configuration is sent only to a machine that presents the certificate in the plan.
- A machine counts as configured once it authenticates with the cluster's CA. An interrupted step then only waits.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, field, replace

from etcd_dr.domain.digest import Digest
from etcd_dr.domain.members.observation import Observation
from etcd_dr.domain.members.urls import url_host_port
from etcd_dr.domain.nodes.talos import RECOVERABLE_STATES, SETTLED_STAGES
from etcd_dr.domain.nodes.talos_config import CONFIG_PATH, StoredConfig, parse_machine_config, read_authority
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.assessment import NodeInspection
from etcd_dr.domain.recovery.candidate import RecoveryMethod
from etcd_dr.domain.recovery.journal import StepFacts
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.companions import CompanionFile
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.errors import (
    AccessDenied,
    Cancelled,
    EtcdDrError,
    EtcdError,
    MemberTimeout,
    MemberUnreachable,
    NodeFault,
    RecoveryError,
    SnapshotDamaged,
    SnapshotNotFound,
    TlsRefused,
)
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.codec import Decoder
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.companions import read_companions
from etcd_dr.workflows.recovery.execution import ConditionNotMet, RecoveryExecution
from etcd_dr.workflows.recovery.talos_steps import describe_etcd_service, inspect_talos_node
from etcd_dr.workflows.snapshots.catalog import read_catalog

_MAX_SNAPSHOTS = 200
"""The number of snapshots with control-plane files whose manifests are searched for a node's configuration."""


@dataclass(frozen=True, slots=True)
class ConfigFile:
    """A stored configuration and its Talos CA. The key is empty in the configuration of a worker."""

    stored: StoredConfig
    authority_pem: str
    authority_key_pem: str = field(repr=False)


def read_stored_configs(archive: Archive, catalog: Catalog, *, decoder: Callable[[], Decoder]) -> Iterator[ConfigFile]:
    """Yield the newest machine configuration of each node, newest first.

    The newest snapshot is not enough, because the operator omits the configurations by default, and a snapshot omits
    those of unreachable nodes. An unreadable snapshot is skipped. Its error is raised only if no configuration can be
    read.
    """
    snapshots = [snapshot for snapshot in catalog.snapshots if snapshot.summary.companions_bytes]
    seen: set[str] = set()
    errors: list[EtcdDrError] = []
    for snapshot in reversed(snapshots[-_MAX_SNAPSHOTS:]):
        facts = snapshot.manifest.companions
        names = {entry.name for entry in facts.files if _config_host(entry.name)} - seen if facts else set()
        if facts is None or not names:
            continue
        try:
            files = read_companions(archive, snapshot.id, facts, decoder=decoder())
            configs = [_parse(file, snapshot, catalog) for file in files if file.name in names]
        except Cancelled:
            raise
        except EtcdDrError as error:
            errors.append(error)
            continue
        seen |= names
        yield from configs
    if errors and not seen:
        raise errors[0]


def _config_host(file_name: str) -> str:
    host = file_name.partition("/")[0]
    return host if file_name == f"{host}{CONFIG_PATH}" else ""


def _parse(file: CompanionFile, snapshot: Snapshot, catalog: Catalog) -> ConfigFile:
    try:
        settings = parse_machine_config(file.body)
        certificate, key = read_authority(file.body)
    except ValueError as error:
        message = f"the machine configuration {file.name} is invalid: {error}"
        raise SnapshotDamaged(message, subject=f"snapshot {snapshot.id}") from None
    stored = StoredConfig(
        snapshot_id=str(snapshot.id),
        host=_config_host(file.name),
        digest=_digest(file.body),
        settings=settings,
        is_in_newest_snapshot=snapshot is catalog.newest,
    )
    return ConfigFile(stored, certificate, key)


def _digest(body: bytes) -> str:
    return str(Digest.of_sha256(hashlib.sha256(body).digest()))


def with_stored_configs(
    inspections: Sequence[NodeInspection], read_configs: Callable[[], Sequence[StoredConfig]]
) -> tuple[NodeInspection, ...]:
    """Add the stored configurations to the machines in maintenance mode. If there are none, the store is not read."""
    if not any(inspection.maintenance for inspection in inspections):
        return tuple(inspections)
    configs: Sequence[StoredConfig] = ()
    problem = ""
    try:
        configs = read_configs()
    except Cancelled:
        raise
    except EtcdDrError as error:
        problem = hint(f"cannot read the stored machine configurations: {error.message}", error.next_step)

    def complete(inspection: NodeInspection) -> NodeInspection:
        report = inspection.node_state.value
        if report is None or report.maintenance is None:
            return inspection
        machine = replace(report.maintenance, stored_configs=tuple(configs), store_problem=problem)
        state = replace(inspection.node_state, value=replace(report, maintenance=machine))
        return replace(inspection, node_state=state)

    return tuple(map(complete, inspections))


def without_maintenance_endpoints(observation: Observation, inspections: Sequence[NodeInspection]) -> Observation:
    """Remove the machines in maintenance mode, whose TLS errors would suggest members that reject etcd-dr."""
    hosts = {inspection.maintenance.host for inspection in inspections if inspection.maintenance is not None}
    endpoints = tuple(e for e in observation.endpoints if url_host_port(e.endpoint)[0] not in hosts)
    return replace(observation, endpoints=endpoints)


def check_config(step: steps.TalosCheckConfig, execution: RecoveryExecution) -> StepFacts:
    _send_config(step, execution, dry_run=True)
    return {"fingerprint": step.fingerprint}


def apply_config(step: steps.TalosApplyConfig, execution: RecoveryExecution) -> StepFacts:
    """Send the configuration unless the machine already has one, and wait until the machine has booted with it."""

    def send() -> bool:
        with suppress(TlsRefused), execution.talos(step.node) as node:
            node.version(deadline=execution.limits.call_deadline)
            return False
        _send_config(step, execution, dry_run=False)
        return True

    seconds = execution.limits.reboot_deadline
    try:
        # A machine that does not respond may be installing the configuration from an interrupted attempt.
        was_sent = execution.retry(send, seconds=seconds)
        peer_urls = execution.retry(lambda: _require_booted(step.node, execution), seconds=seconds)
    except MemberTimeout as error:
        error.next_step = "Check the machine's console. Talos must be able to pull its installer image."
        raise
    return {"was_sent": was_sent, "peer_urls": " ".join(peer_urls)}


def _send_config(step: steps.TalosConfigStep, execution: RecoveryExecution, *, dry_run: bool) -> None:
    """Raises NodeFault if the machine is not the confirmed one, or if it rejects the configuration."""
    body = _read_config(step, execution)
    with closing(execution.talos_fleet.open_maintenance(step.node, fingerprint=step.fingerprint)) as api:
        try:
            api.apply_config(body, dry_run=dry_run, deadline=execution.limits.change_deadline)
        except (MemberUnreachable, MemberTimeout):
            raise
        except AccessDenied as error:
            # Talos denies the request between accepting a configuration and replacing its certificate.
            if dry_run:
                raise
            raise ConditionNotMet(f"{step.node}: the machine is leaving maintenance mode") from error
        except EtcdError as error:
            if error.context.get("reason") == "fingerprint":
                advice = (
                    "The configuration was not sent. Talos creates a new certificate when it reboots or sets its clock, "
                    "but another machine may also have taken the address. Abort this recovery, and start it again to "
                    "confirm the new fingerprint."
                )
            else:
                advice = hint(
                    "Abort this recovery, and extract the configuration:",
                    ShellCommand(f"etcd-dr snapshot download {step.snapshot_id} --control-plane-files companions"),
                    f"Correct companions/{step.file}, apply it with talosctl, and start the recovery again.",
                )
            raise NodeFault(error.message, subject=step.node, next_step=advice) from error


def _read_config(step: steps.TalosConfigStep, execution: RecoveryExecution) -> bytes:
    archive = execution.archive()
    # The digest in the plan authenticates the file, so the snapshot's signature does not matter here.
    snapshot = next((s for s in read_catalog(archive).all_snapshots if str(s.id) == step.snapshot_id), None)
    facts = snapshot.manifest.companions if snapshot is not None else None
    if snapshot is None or facts is None:
        raise SnapshotNotFound("the snapshot no longer exists or has no control-plane files", subject=step.snapshot_id)
    files = read_companions(archive, snapshot.id, facts, decoder=execution.ports.tools.decoder)
    body = next((file.body for file in files if file.name == step.file), b"")
    if _digest(body) != step.digest:
        raise RecoveryError(
            f"the machine configuration {step.file} has changed since the plan was created",
            subject=f"snapshot {step.snapshot_id}",
            next_step="Find out who modified the store. Then abort this recovery, and create a new plan.",
        )
    return body


def _require_booted(name: str, execution: RecoveryExecution) -> tuple[str, ...]:
    """Return the peer URLs of the node's member, or raise `ConditionNotMet` if the node is not ready to run etcd."""
    try:
        talos = inspect_talos_node(execution, name)
    except TlsRefused as error:  # The machine still presents its maintenance certificate.
        raise ConditionNotMet(f"{name}: {error.message}") from error
    if talos.stage not in SETTLED_STAGES:
        raise ConditionNotMet(f"{name}: the node is in stage {talos.stage or 'unknown'}")
    if talos.launch is None or talos.has_data is None or talos.etcd.state not in (*RECOVERABLE_STATES, "Running"):
        raise ConditionNotMet(f"{name}: {describe_etcd_service(talos)}")
    if talos.has_data and execution.plan.method is not RecoveryMethod.REPLACE:
        raise NodeFault(
            "the new machine has etcd data, so it has joined a cluster that is still running",
            subject=name,
            next_step=hint(
                "No node was wiped, and no cluster was bootstrapped. Abort this recovery, and find the running members:",
                ShellCommand(f"talosctl -n {name} etcd members"),
            ),
        )
    return talos.launch.peer_urls
