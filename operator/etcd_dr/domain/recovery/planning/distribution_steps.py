"""Manual recovery steps for k3s, RKE2 and k0s.

These distributions manage etcd's startup, membership, restores and configuration. Users therefore recover with the
distribution's own commands. The recovery methods and expected data loss are the same as on other platforms.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterator

from etcd_dr.domain.cluster import format_etcd_id
from etcd_dr.domain.health.log_causes import Cause
from etcd_dr.domain.nodes.distributions import FETCH_WITH_REVISION_BUMP, K0S, DistributionServer
from etcd_dr.domain.recovery.assessment import Assessment, MemberAssessment, MemberVerdict
from etcd_dr.domain.recovery.candidate import Candidate, RecoveryMethod
from etcd_dr.domain.recovery.planning.replacement import replaced_members
from etcd_dr.hints import ShellCommand, hint

ALARM_CAUSES = (Cause.NO_SPACE.value, Cause.FALSE_CORRUPT.value)
_DOWN_VERDICTS = (MemberVerdict.DOWN, MemberVerdict.SAID_INTACT)


def with_distribution_steps(candidate: Candidate, assessment: Assessment) -> Candidate:
    if assessment.server is None or not candidate.is_possible or not requires_node_changes(candidate):
        return candidate
    steps = tuple(_manual_steps(candidate, assessment, assessment.server))
    if not steps:
        obstacle = hint(
            f"{assessment.server.distribution.name} manages etcd itself, so you must use its own restore procedure",
            "See `etcd-dr docs restore-an-external-backup`.",
        )
        return candidate.model_copy(update={"obstacle": obstacle, "is_recommended": False})
    return candidate.model_copy(update={"manual_steps": steps, "effects": (), "expected_seconds": None})


def requires_node_changes(candidate: Candidate) -> bool:
    """Return whether the recovery method needs to modify the nodes.

    Clearing an alarm, for example, needs only the etcd API.
    """
    return candidate.method is not RecoveryMethod.NOTHING and candidate.target not in ALARM_CAUSES


def _manual_steps(candidate: Candidate, assessment: Assessment, server: DistributionServer) -> Iterator[str]:
    match candidate.method:
        case RecoveryMethod.START:
            yield from _start_steps(candidate, assessment, server)
        case RecoveryMethod.REPAIR:
            yield from candidate.manual_steps
        case RecoveryMethod.REPLACE:
            for member in replaced_members(assessment, candidate.target):
                if member.id is not None:
                    command = f"etcdctl {server.connection_flags()} member remove {format_etcd_id(member.id)}"
                    yield hint(
                        f"Remove the old member {member.name} from the cluster.",
                        "Its node cannot rejoin until the member is removed. Run this command on a healthy server:",
                        ShellCommand(command),
                    )
                yield (
                    f"{member.node}: {(_member_server(member) or server).rejoin_hint(has_data=_may_have_data(member))}"
                )
        case RecoveryMethod.RESTORE if server.distribution is not K0S:
            first = next((member for member in assessment.members if _member_server(member)), None)
            restore_point_argument = (
                f"--at-revision {candidate.restore_point.revision}" if candidate.restore_point else candidate.target
            )
            yield from _restore_steps(f"{FETCH_WITH_REVISION_BUMP} {restore_point_argument}", first, assessment)
        case RecoveryMethod.REBUILD if server.distribution is not K0S:
            survivor = assessment.member(candidate.target)
            directory = survivor.data.directory if survivor.data else server.data_dir
            if survivor.verdict.is_reachable and survivor.endpoint:
                yield hint(
                    f"Save a snapshot of {survivor.name}:",
                    ShellCommand(f"etcd-dr snapshot save --endpoint {survivor.endpoint}"),
                )
            else:
                yield hint(
                    f"{survivor.node}: Stop {server.distribution.name} and import its etcd database:",
                    ShellCommand(server.distribution.stop_command),
                    ShellCommand(f"etcd-dr snapshot import {shlex.quote(directory)}/member/snap/db"),
                )
            yield from _restore_steps(FETCH_WITH_REVISION_BUMP, survivor, assessment)


def _start_steps(candidate: Candidate, assessment: Assessment, server: DistributionServer) -> Iterator[str]:
    name = server.distribution.name
    target_names = candidate.target.split(",")
    down = [m for m in assessment.members if m.verdict in _DOWN_VERDICTS or m.name in target_names]
    for member in down:
        yield hint(
            f"{member.node or member.name}: Start {name}, which also starts etcd:", ShellCommand(server.start_command)
        )
    if not down:
        yield hint(
            f"If a server does not reconnect to the etcd cluster, restart {name} on that server:",
            ShellCommand(server.start_command.replace("start", "restart")),
        )


def _restore_steps(fetch_command: str, member: MemberAssessment | None, assessment: Assessment) -> Iterator[str]:
    server = (_member_server(member) if member else None) or assessment.server
    node = member.node if member else ""
    has_data_by_node = {
        other.node or other.name: _may_have_data(other) for other in assessment.members if other is not member
    }
    others: dict[str, bool] | None
    if member is not None:
        others = has_data_by_node
    elif len(has_data_by_node) == 1:
        others = {}
    else:
        others = None  # The node to restore is unknown, so the remaining nodes cannot be listed.
    if server is not None:
        yield from server.restore_steps(fetch_command, node=node, others=others)


def _member_server(member: MemberAssessment) -> DistributionServer | None:
    return member.launch.server if member.launch is not None else None


def _may_have_data(member: MemberAssessment) -> bool:
    return member.data is None or member.data.exists
