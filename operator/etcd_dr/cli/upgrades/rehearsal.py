"""The `etcd-dr upgrade test` command.

It runs the new etcd release on a copy of a member's data, without network access. If the data cannot be copied from any
member, the command uses a stored snapshot instead.
"""

from __future__ import annotations

from contextlib import ExitStack
from datetime import timedelta
from pathlib import Path

import click

from etcd_dr.cli.command import Command
from etcd_dr.cli.invocation import Invocation, pass_invocation
from etcd_dr.cli.output import Page, hint_block, table
from etcd_dr.cli.parameters import PATH_TEXT, PositiveDuration, target_version_option
from etcd_dr.cli.process import cancel_on_signals
from etcd_dr.cli.snapshots.drill import CHECK_RESULT_CELLS
from etcd_dr.cli.upgrades.inspection import open_and_inspect
from etcd_dr.documents.rehearsal import UpgradeRehearsalDocument
from etcd_dr.domain.nodes.releases import parse_upgrade_target
from etcd_dr.domain.platforms import get_platform
from etcd_dr.domain.upgrades.rehearsal import UpgradeRehearsal
from etcd_dr.errors import SnapshotVerificationFailed
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.wiring.members import make_scratch
from etcd_dr.wiring.platforms import advice_platform
from etcd_dr.wiring.rehearsal import rehearsal_ports
from etcd_dr.wiring.upgrades import open_directory
from etcd_dr.workflows.upgrades.rehearsal import choose_release, rehearse_cluster, rehearse_directory


@click.command("upgrade test", cls=Command)
@target_version_option
@click.option("--member", metavar="NAME", show_default="a follower", help="Member to copy the data from.")
@click.option(
    "--from", "from_", type=PATH_TEXT, metavar="DIR", help="Copy this local data directory instead of a member."
)
@click.option(
    "--timeout",
    type=PositiveDuration(),
    metavar="TIME",
    default="5m",
    show_default=True,
    help="Time to wait for etcd to start.",
)
@pass_invocation
def rehearse(invocation: Invocation, *, to: str, member: str | None, from_: str | None, timeout: timedelta) -> int:
    """Test the target etcd version on an isolated copy of a member.

    The original member keeps running during the test. The command starts the copy twice: first with the etcd settings
    from the member's node, and then as a single-member cluster. It then compares the copy's data with the original
    data. The target version of etcd must be installed on this machine.

    Exit status: 1 if the target version fails to start, the data differs, or the result is inconclusive.

    Examples:
      # Test etcd 3.6 on a copy of a follower
      etcd-dr upgrade test --to 3.6

      # Test etcd 3.6 on a copy of a local data directory
      etcd-dr upgrade test --to 3.6 --from /var/lib/etcd --timeout 30m
    """
    target = invocation.target(queries_members=from_ is None)
    target_release = parse_upgrade_target(to, platform=get_platform(advice_platform(target)).advice)
    with cancel_on_signals() as cancellation, ExitStack() as stack:
        context = invocation.context(cancellation, with_events=False)
        ports = rehearsal_ports(target, context, environ=invocation.environment)
        choose_release(target_release, ports.programs)  # Fail before copying data if the release is unavailable.
        if from_ is not None:
            directory = open_directory(Path(from_), context, wal=invocation.environment.get("ETCD_WAL_DIR"))
            local_target = invocation.target_for_files()
            rehearsal = rehearse_directory(
                target_release,
                directory,
                cluster=local_target.effective_name,
                scratch=make_scratch(local_target),
                ports=ports,
                deadline=timeout.total_seconds(),
            )
        else:
            opened = open_and_inspect(invocation, stack, context)
            rehearsal = rehearse_cluster(
                target_release,
                opened.inspection,
                member_name=member,
                drill=opened.target.drill,
                dependencies=opened.toolset,
                ports=ports,
                deadline=timeout.total_seconds(),
            )
    invocation.print_result(UpgradeRehearsalDocument.of(rehearsal), _rehearsal_page(invocation, rehearsal, to=to))
    return 0 if rehearsal.passed else SnapshotVerificationFailed.exit_status


def _rehearsal_page(invocation: Invocation, rehearsal: UpgradeRehearsal, *, to: str) -> Page:
    yield rehearsal.summary, {True: "good", False: "bad", None: "doubtful"}[rehearsal.passed]
    rows = (
        (step.name, CHECK_RESULT_CELLS[step.passed], f"{step.seconds:.1f}", step.detail) for step in rehearsal.steps
    )
    yield ["", table(("STEP", "RESULT", "SECONDS", "DETAIL"), rows)]
    yield from (hint_block(invocation.hints.complete(warning), label="warning: ") for warning in rehearsal.warnings)
    if rehearsal.replaced_settings:
        yield f"these settings were replaced or omitted for the rehearsal: {', '.join(rehearsal.replaced_settings)}"
    if rehearsal.passed is False:
        next_step = hint(
            "Do not upgrade yet. To find the cause and the fix, run:", ShellCommand(f"etcd-dr upgrade check --to {to}")
        )
        yield hint_block(invocation.hints.complete(next_step))
    yield hint_block(invocation.hints.complete(rehearsal.limitations), label="limitations: ")
