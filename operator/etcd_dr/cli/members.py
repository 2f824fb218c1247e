"""The `etcd-dr members` command, which lists the status of each member."""

from __future__ import annotations

from collections.abc import Iterable

import click

from etcd_dr.cli.command import Group
from etcd_dr.cli.default_cluster import target_with_members
from etcd_dr.cli.health_output import member_table
from etcd_dr.cli.invocation import Invocation, pass_invocation
from etcd_dr.cli.output import Page
from etcd_dr.cli.stop_hints import READ_ONLY_HINT
from etcd_dr.documents.health import MemberListDocument
from etcd_dr.domain.health.report import HealthReport, MemberHealth
from etcd_dr.domain.text import escape_unprintable
from etcd_dr.errors import NoUsableMember
from etcd_dr.wiring.health import make_health_monitor
from etcd_dr.wiring.members import check_members


@click.group("members", cls=Group, invoke_without_command=True, when_stopped=READ_ONLY_HINT)
@pass_invocation
def members(invocation: Invocation) -> int:
    """List the etcd members, or defragment them.

    Shows the status that each member reports: role, revision, database size, replication lag and certificate expiry.
    With -o json, also shows the Raft indexes, URLs, quota, clock and alarms.

    Exit status: 69 if no member responds.

    Examples:
      # List the members of the configured cluster
      etcd-dr members

      # List the members of a StatefulSet as JSON
      etcd-dr members --statefulset apisix/etcd -o json
    """
    if click.get_current_context().invoked_subcommand is not None:
        return 0
    target = target_with_members(invocation)
    context = invocation.context(with_events=False)
    check_members(target, context)
    report = make_health_monitor(target, context, cluster=target.effective_name).run_round()
    invocation.print_result(MemberListDocument.of(report), _page(report))
    return NoUsableMember.exit_status if report.is_unreachable else 0


def _page(report: HealthReport) -> Page:
    yield member_table(report.members, now=report.taken_at)
    yield from _format_failures(report.members)
    yield from (finding.headline for finding in report.by_code("member.never_votes"))
    yield from (finding.headline for finding in report.by_code("endpoint.proxy"))


def _format_failures(members: Iterable[MemberHealth]) -> list[str]:
    by_reason: dict[str, list[str]] = {}
    for member in members:
        if not member.is_reachable:
            by_reason.setdefault(member.failure or "not queried", []).append(member.label)
    return [
        f"{escape_unprintable(', '.join(labels))}: {escape_unprintable(reason)}" for reason, labels in by_reason.items()
    ]
