"""Advice for repairing inconsistent etcd membership records.

etcd stores membership in three places. Up to 3.7, they can disagree for years without symptoms:

- The member list, which MemberList and Status report. etcd 3.4 and 3.5 read it from the v2 store.
- The database's `members` bucket, which etcd 3.6 and later use as the member list.
- The Raft configuration in the WAL and, since 3.5, in `meta/confState`. It alone determines which members vote.

Known causes:

- On 3.4 and 3.5, `member update` drops the learner flag. The learner is then listed as a voter, but never votes and
  cannot be promoted. The Raft configuration stays correct. If the member joined by replaying the log,
  `etcd_server_is_learner` is also correct.
- A learner promoted on 3.5.1 to 3.5.19 remains a learner in the bucket (etcd-io/etcd#19557).
- `etcdctl snapshot restore` in 3.4 and `--force-new-cluster` before 3.5.22 leave the old members in the bucket
  (etcd-io/etcd#20967).

Member IDs are never reused, so these errors survive membership changes and can be diagnosed from an old database. A
restore with 3.5 or later rewrites the bucket but keeps the old `meta/confState`, so the Raft configuration is ignored
if it lists members that are not in the bucket.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.domain.nodes.advice import PlatformAdvice
from etcd_dr.domain.stored_membership import ActualRole, MisrecordedMember
from etcd_dr.hints import ShellCommand, hint

_GENERIC_ADVICE = PlatformAdvice()
_CORRECTED_AT_STARTUP = hint(
    "etcd 3.6 corrects the membership record when a member starts. To check whether the record was corrected, take "
    "a new snapshot:",
    ShellCommand("etcd-dr snapshot save"),
)
_WAIT_UNTIL_HEALTHY = "After each restart, wait until the member is healthy."
_CHECK_AGAIN = hint("Then take a new snapshot to check the result:", ShellCommand("etcd-dr snapshot save"))
_REJOIN_HINT = hint(
    "These members can no longer be promoted. While the cluster has quorum, replace each one: remove it by ID, move "
    "its data directory aside, add it again as a learner, and promote it. List the members:",
    ShellCommand("etcd-dr members"),
)


@dataclass(frozen=True, slots=True)
class MembershipAdvice:
    """An explanation and a repair hint for a type of membership inconsistency.

    `is_informational` is true if the inconsistency only affects a future upgrade. No warning is issued in that case,
    because an etcd 3.4 cluster could otherwise trigger it on every snapshot for years.
    """

    kind: ActualRole
    summary: str
    next_step: str
    is_informational: bool = False


def membership_advice(
    misrecorded: Iterable[MisrecordedMember],
    *,
    owner: str,
    version: EtcdVersion | None,
    platform: PlatformAdvice = _GENERIC_ADVICE,
) -> tuple[MembershipAdvice, ...]:
    """Return advice for repairing incorrect membership records in a member's database.

    If `version` is None, etcd 3.5 is assumed.
    """
    members = tuple(misrecorded)
    minor = version.major_minor if version is not None else (3, 5)
    remedies = (
        (ActualRole.REMOVED, _remove_stale_members_hint(minor, platform), minor < (3, 5)),
        (ActualRole.LEARNER, _REJOIN_HINT, False),
        (ActualRole.VOTER, _restart_twice_hint(platform) if minor < (3, 6) else _CORRECTED_AT_STARTUP, True),
    )

    advice = []
    for kind, next_step, is_informational in remedies:
        names = [member.name_and_id for member in members if member.actual_role is kind]
        if names:
            summary = _SUMMARIES[kind].format(owner=owner, names=", ".join(names))
            advice.append(MembershipAdvice(kind, summary, next_step, is_informational))
    return tuple(advice)


def _remove_stale_members_hint(minor: tuple[int, int], platform: PlatformAdvice) -> str:
    """Return a hint for removing stale members from the database on the given etcd version.

    When etcd 3.6 removes a member, it also deletes the member from the v2 store, and crashes if the v2 store has no
    such member (storev2.go, mustDeleteMemberFromStore). Removal becomes safe after etcd 3.6 has written a Raft snapshot
    and restarted, because the v2 store in that snapshot lists every member in the database. However, if etcd 3.5 loads
    that snapshot, it treats the stale members as real members and no longer cleans them up.
    """
    remove = platform.remove_member("ID")
    if minor >= (3, 7):
        return hint(
            "If the cluster has quorum, remove each of these members by ID:",
            ShellCommand(remove),
            "If quorum is lost, first roll back to etcd 3.6, which does not count them as voting members:",
            ShellCommand("etcd-dr upgrade rollback-plan --to 3.6"),
        )
    if minor == (3, 6):
        return hint(
            "Do not remove these members yet. On etcd 3.6, `member remove` would crash all members, and they would "
            "fail to restart. Take a snapshot first:",
            ShellCommand("etcd-dr snapshot save"),
            "Next, make every member write a new raft snapshot, which will include the stale members.",
            platform.force_raft_snapshot_hint(),
            "Wait until every member has written a new raft snapshot. Then remove each stale member by ID:",
            ShellCommand(remove),
        )
    return hint(
        f"Before you upgrade to etcd 3.6, restart each member with {_releases_with_fix(platform)}, one member at a "
        "time. "
        "These releases remove stale members from the database at startup. If a member already runs one of them, a "
        "restart is enough.",
        _WAIT_UNTIL_HEALTHY,
        _CHECK_AGAIN,
        "If a stale member remains, see `etcd-dr docs runbooks/members`.",
    )


def _releases_with_fix(platform: PlatformAdvice) -> str:
    return f"etcd 3.5.26 or a later 3.5 release{platform.releases_with('3.5.26')}"


def _restart_twice_hint(platform: PlatformAdvice) -> str:
    return hint(
        f"Before you upgrade to etcd 3.6, restart each member with {_releases_with_fix(platform)}, one member at a "
        "time.",
        _WAIT_UNTIL_HEALTHY,
        "After all members are upgraded, restart the affected members again. Only these releases correct the "
        "membership record in the database, and only at startup.",
        _CHECK_AGAIN,
    )


_SUMMARIES = {
    ActualRole.REMOVED: (
        "the database of {owner} still lists removed members: {names}. etcd 3.6 treats them as members again, and "
        "etcd 3.7 counts them as voting members, which can cause quorum loss"
    ),
    ActualRole.LEARNER: (
        "the member list incorrectly shows these learners as voting members: {names}. Their addresses were "
        "changed before promotion, and raft still treats them as learners"
    ),
    ActualRole.VOTER: (
        "the database of {owner} lists promoted voting members as learners: {names}. etcd 3.5 and earlier "
        "ignore this record, but etcd 3.6 uses it and may fail to start if two members are affected"
    ),
}
