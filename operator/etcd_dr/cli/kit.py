"""The `etcd-dr recover kit` commands, which create and check an emergency recovery kit kept outside the cluster."""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import click

from etcd_dr import __version__
from etcd_dr.adapters.identity_files import known_keys
from etcd_dr.adapters.local_files import AtomicFileSink
from etcd_dr.adapters.manual import Manual
from etcd_dr.adapters.release_archive import find_release
from etcd_dr.cli.cluster_access import ClusterAccess, open_cluster
from etcd_dr.cli.command import Command
from etcd_dr.cli.invocation import Invocation, pass_invocation
from etcd_dr.cli.output import STATUS_STYLES, Page, hint_block, key_value_table, table
from etcd_dr.cli.parameters import PATH
from etcd_dr.cli.process import cancel_on_signals, whoami
from etcd_dr.cli.stop_hints import READ_ONLY_HINT
from etcd_dr.config.export import (
    describe_store_credentials,
    export_cluster_yaml,
    list_kit_prerequisites,
    list_store_files,
)
from etcd_dr.documents.kit import CheckDocument, CheckResult, CreatedKitDocument, KitCheckReportDocument
from etcd_dr.domain.findings import Finding, worst_severity
from etcd_dr.domain.readiness.kit import (
    CONFIG_NAME,
    NODES_CHECK,
    KitFacts,
    KitFile,
    KitStore,
    failed_check,
    passed_check,
)
from etcd_dr.domain.snapshots.keys import needed_keys
from etcd_dr.errors import Cancelled, EtcdDrError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.wiring.platforms import platform_wiring
from etcd_dr.wiring.recovery import kit_ports
from etcd_dr.wiring.toolset import make_encoder
from etcd_dr.workflows.readiness.kit import check_files, check_kit, create_kit
from etcd_dr.workflows.readiness.settings import read_change_log_status
from etcd_dr.workflows.snapshots.catalog import read_catalog

_KIT_VERDICTS = {
    CheckResult.PASSED: "This kit is ready for a recovery.",
    CheckResult.WARNING: "This kit is usable for a recovery, but has warnings. Review them first.",
    CheckResult.FAILED: "This kit cannot be used until you fix the failed checks.",
}
_RESULT_LABELS = {CheckResult.FAILED: "FAILED", CheckResult.SKIPPED: "skipped"}
_CHECK_TITLES = {"log of changes": "change log"}
"""Maps check names from the JSON output to the titles shown to users, if the two differ."""

_INCOMPLETE_KIT_HINT = "The kit is incomplete. Delete the directory and create the kit again."


@click.command("recover kit create", cls=Command, when_stopped=_INCOMPLETE_KIT_HINT)
@click.argument("directory", metavar="DIRECTORY", type=PATH, help="New directory for the kit.")
@click.option(
    "--archive",
    type=PATH,
    metavar="FILE",
    show_default="the running etcd-dr archive",
    help="etcd-dr archive to include for offline use.",
)
@pass_invocation
def create(invocation: Invocation, *, directory: Path, archive: Path | None) -> None:
    """Create a break-glass kit for a cluster.

    The kit contains the configuration without secrets, one page of instructions, etcd-dr itself, and checksums. Keep it
    outside the cluster, together with the age identity.

    Examples:
      # Create a kit for the cluster prod
      etcd-dr recover kit create ./prod-kit --cluster prod
    """
    program = find_release(archive)
    invocation.configured_target()  # Resolve the members too, because the kit lists them.
    with open_cluster(invocation, all_stores=True) as access:
        kit = _collect_kit_facts(access)
        configuration = export_cluster_yaml(access.target, cluster=access.cluster, signers=kit.signers)
    if program is not None:
        invocation.note(f"adding {program.archive.name} to the kit")
    script = Manual.pitr_script() if kit.covered_until is not None else b""
    written = create_kit(
        kit, configuration, directory.absolute(), sink=AtomicFileSink(), program=program, script=script
    )

    document = CreatedKitDocument.of(kit, directory.absolute(), written)
    rows: list[tuple[str, str]] = [
        ("cluster", kit.cluster),
        *(("written", str(path)) for path in written),
        *(("required file", f"{file.path} ({file.setting})") for file in kit.files),
        *((f"store {store.name}", f"{store.url} requires {store.credentials}") for store in kit.redundant_stores),
        *(("required key", recipient) for recipient in kit.recipients),
        *(("older snapshots", key.summary) for key in kit.other_keys),
        *(("key for new snapshots", recipient) for recipient in kit.next_recipients),
        *(("trusted signer", f"{signer.name} ({signer.key})") for signer in kit.signers),
    ]

    def page() -> Page:
        yield key_value_table(rows)
        if program is None:
            yield (
                "The kit does not include etcd-dr itself. For machines without network access, specify a release "
                "archive with --archive FILE."
            )
        yield hint_block(
            hint(
                "Test the kit on the machine that you would recover from:",
                ShellCommand(f"etcd-dr recover kit check {shlex.quote(str(directory))}"),
            )
        )

    invocation.print_result(document, page())


def _collect_kit_facts(access: ClusterAccess) -> KitFacts:
    target = access.target
    control_plane = access.target.control_plane
    catalog = read_catalog(access.archive)
    newest = catalog.newest_verified
    manifest = newest.manifest if newest else None
    stages = manifest.stages if manifest else ()
    if manifest is None and target.encryption.enabled:
        stages = make_encoder(target.require_recipients(), target.compression).stages

    recipients: tuple[str, ...] = ()
    for stage in stages:
        stage_recipients = stage.parameters.get("recipients")
        if stage.name == "age" and isinstance(stage_recipients, tuple):
            recipients += stage_recipients
    next_recipients = known_keys(target.encryption).next_recipients
    changes = read_change_log_status(target, catalog, access.archive, now=access.context.clock.now())
    return KitFacts(
        cluster=access.cluster,
        store_url=access.store.url(access.layout.root),
        store_argument=access.shell_url(access.layout.root),
        created_at=access.context.clock.now(),
        created_by=whoami(),
        tool_version=__version__,
        recipients=recipients,
        is_encrypted=manifest.is_encrypted if manifest else target.encryption.enabled,
        files=tuple(KitFile(key, str(path)) for key, path in list_kit_prerequisites(target)),
        server_version=manifest.source.etcd_version if manifest else None,
        platform=manifest.source.platform if manifest else platform_wiring(target.platform).snapshot_api,
        snapshot_id=manifest.id if manifest else None,
        topology=manifest.topology if manifest else (),
        nodes=tuple(f"{node.name} ({node.address or node.name})" for node in control_plane.nodes)
        if control_plane
        else (),
        control_plane_files=tuple(file.name for file in manifest.control_plane_files.files)
        if manifest and manifest.control_plane_files
        else (),
        other_keys=needed_keys(catalog.snapshots, in_use=frozenset(recipients)),
        signers=access.store.signatures.signers,
        covered_until=changes.covered_until if changes is not None else None,
        server=target.server if target.server is not None and target.server.token_file else None,
        next_recipients=() if next_recipients & set(recipients) else tuple(sorted(next_recipients)),
        stores=tuple(_describe_stores(access)),
    )


def _describe_stores(access: ClusterAccess) -> Iterator[KitStore]:
    for store, archive in zip(access.target.stores, access.archive.per_store, strict=True):
        url = archive.store.url(archive.layout.root)
        files = list_store_files(store.section) if access.target.copies else ()
        yield KitStore(
            name=store.name,
            kind=store.section.kind,
            url=url,
            argument=shlex.quote(store.section.url_with_settings(url)),
            credentials=describe_store_credentials(store.section),
            files=tuple(KitFile(key, str(path)) for key, path in files),
        )


@click.command("recover kit check", cls=Command, when_stopped=READ_ONLY_HINT)
@click.argument(
    "directory",
    metavar="[DIRECTORY]",
    type=PATH,
    default=Path(),
    help="Path to the break-glass kit. Defaults to the current directory.",
)
@pass_invocation
def check(invocation: Invocation, *, directory: Path) -> int:
    """Test a break-glass kit.

    Run this command on the machine where you would use the kit. It checks the files, store, key, tools and nodes that a
    recovery requires. Nothing is changed.

    Exit status: 1 if there are warnings, or 2 if a recovery could not start with this kit.

    Examples:
      # Test a kit and its key
      etcd-dr recover kit check ./prod-kit --identity etcd-dr.key
    """
    kit = directory.absolute()
    kit_invocation = Invocation(
        replace(invocation.options, config=kit / CONFIG_NAME), invocation.process, invocation.cleanup
    )
    checks = list(_run_kit_checks(kit_invocation, kit))
    document = KitCheckReportDocument(
        directory=str(kit), result=CheckResult.worst_of(checks), checks=list(map(CheckDocument.of, checks))
    )
    invocation.print_result(document, _check_page(document))
    return worst_severity(checks).exit_status


def _check_page(report: KitCheckReportDocument) -> Page:
    rows = (
        (
            _check_title(kit_check),
            (_RESULT_LABELS.get(kit_check.result, kit_check.result), STATUS_STYLES[kit_check.result]),
            kit_check.detail,
        )
        for kit_check in report.checks
    )
    yield table(("CHECK", "RESULT", "DETAIL"), rows)
    for kit_check in report.checks:
        if kit_check.next_step and kit_check.result is not CheckResult.PASSED:
            yield hint_block(kit_check.next_step, label=f"next ({_check_title(kit_check)}): ")
    warnings = {kit_check.name for kit_check in report.checks if kit_check.result is CheckResult.WARNING}
    if report.result is CheckResult.WARNING and NODES_CHECK in warnings:
        yield "Node access was not checked, so this kit may not be able to recover the cluster."
    else:
        yield _KIT_VERDICTS[report.result]


def _check_title(check: CheckDocument) -> str:
    return _CHECK_TITLES.get(check.name, check.name)


def _run_kit_checks(invocation: Invocation, kit: Path) -> Iterator[Finding]:
    try:
        target = invocation.target(needs_nodes=True)
    except EtcdDrError as error:
        yield failed_check("configuration", str(error), error.next_step)
        yield from check_files(kit, ())
    else:
        detail = f"{kit / CONFIG_NAME} describes {target.name or 'one cluster'}"
        yield passed_check("configuration", detail)
        yield from check_files(kit, list_kit_prerequisites(target))
    try:
        with (
            cancel_on_signals() as cancellation,
            open_cluster(invocation, invocation.context(cancellation), all_stores=True) as access,
        ):
            ports = kit_ports(access.target, access.archive, invocation.environment)
            checks = list(check_kit(kit, ports=ports))
    except Cancelled:
        raise
    except EtcdDrError as error:
        checks = [failed_check("store", str(error), error.next_step)]
    yield from checks
