"""States in a plan that a new cluster does not have the keys of the v2 API, and decides when that needs consent."""

from __future__ import annotations

from collections.abc import Iterator

from etcd_dr.domain.members.v2_keys import MANUAL, V2_KEYS, export_hint, top_level_paths
from etcd_dr.domain.nodes.environment import EnvironmentDifference
from etcd_dr.domain.recovery.assessment import Assessment
from etcd_dr.domain.recovery.candidate import Candidate, RecoveryMethod
from etcd_dr.domain.recovery.data_loss.losses import NO_LOSS
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.errors import CheckFailed
from etcd_dr.hints import hint

_IMPORT_HINT = f"Import the keys from an export, or let their clients create them again. {MANUAL}"


def _describe_keys(assessment: Assessment) -> str:
    paths = top_level_paths(path for member in assessment.members for path in member.v2_paths.value or ())
    return f"all keys of the v2 API (under {', '.join(paths)})" if paths else ""


def with_v2_loss(candidate: Candidate, assessment: Assessment) -> Candidate:
    keys = _describe_keys(assessment)
    if not keys or candidate.method not in (RecoveryMethod.REBUILD, RecoveryMethod.RESTORE):
        return candidate
    text = keys if candidate.loss.text == NO_LOSS.text else f"{keys}, and {candidate.loss.text}"
    loss = candidate.loss.model_copy(update={"text": text, "seconds": None, "keys": None})
    return candidate.model_copy(update={"loss": loss})


def v2_differences(assessment: Assessment, snapshot: Snapshot | None) -> Iterator[EnvironmentDifference]:
    """Yield the statement for a plan that creates a new cluster. `snapshot` is the last evidence of lost disks."""
    members = assessment.members
    if keys := _describe_keys(assessment):
        endpoints = (m.endpoint for m in members if m.observation and m.observation.http.v2_paths.is_known)
        summary = f"the recovery discards {keys}, because neither a snapshot nor a member's database contains them"
        yield EnvironmentDifference(
            code=V2_KEYS, summary=summary, before=export_hint(next(endpoints, "")), after=_IMPORT_HINT
        )
    elif any(member.v2_paths.is_known and member.has_cluster_data for member in members) and not assessment.regression:
        return
    elif unread := next((member for member in members if member.v2_paths.failure is not None), None):
        summary = (
            f"the recovery discards any keys of the v2 API, and it is unknown whether {unread.name} has such keys: "
            f"{unread.v2_paths.failure}"
        )
        yield EnvironmentDifference(code=V2_KEYS, summary=summary, before=export_hint(""), after=_IMPORT_HINT)
    elif snapshot is not None and snapshot.manifest.has_v2_keys:
        summary = f"the cluster had keys in the v2 API at the time of snapshot {snapshot.id}, and they are not restored"
        yield EnvironmentDifference(code=V2_KEYS, summary=summary, after=_IMPORT_HINT)


def needs_v2_consent(plan: Plan) -> bool:
    has_keys = any(member.has_v2_keys for member in plan.facts.members)
    return has_keys and plan.expected is not None and V2_KEYS not in plan.ignored_checks


def v2_consent_error(plan: Plan) -> CheckFailed:
    difference = next(difference for difference in plan.surroundings if difference.code == V2_KEYS)
    return CheckFailed(
        difference.summary,
        subject=f"check {V2_KEYS}",
        next_step=hint(
            difference.before, f"To accept the loss of these keys, start again with --ignore-check {V2_KEYS}."
        ),
        context={"checks": V2_KEYS},
    )
