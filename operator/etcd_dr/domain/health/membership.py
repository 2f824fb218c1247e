"""Who belongs to a cluster and who votes, where etcd's own records contradict each other.

etcd keeps its members several times, and up to 3.7 these may differ for years without anybody noticing:

| record | where | who believes it | | --- | --- | --- | | the member list | 3.4 and 3.5: the v2 store; from 3.6 on the
bucket `members` of the database | MemberList, Status, people | | the bucket `members` | the database; unused by 3.4 and
3.5 | 3.6 and newer | | raft's configuration | the log; since 3.5 also `meta/confState` of the database | elections and
commits: it alone counts votes |

- A learner whose address was changed on 3.4 or 3.5 is a voter in the member list for ever (`member update` sends its
  addresses alone), never votes, and cannot be promoted. Raft's configuration knows, and its own gauge
  `etcd_server_is_learner` if it joined from the log.
- One that was promoted on 3.5.1 to 3.5.19 stays a learner in the bucket (etcd-io/etcd#19557).
- `etcdctl snapshot restore` of 3.4 leaves the members of before in the bucket, as `--force-new-cluster` does before
  3.5.22 (etcd-io/etcd#20967).
- No later change of the cluster takes any of that back: an id is never used again. So an old database
  proves it as well.
- A restore by 3.5 or newer writes the bucket anew and leaves raft's configuration of before in `meta`: that one has
  members that the bucket lacks, and does not count.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

from etcd_dr.domain.cluster import EtcdVersion
from etcd_dr.domain.nodes.platforms import Platform
from etcd_dr.domain.stored_membership import Misrecorded, MisrecordedMember
from etcd_dr.hints import ShellCommand, hint

_ANY_PLATFORM = Platform()
_CORRECTED_AT_A_START = hint(
    "etcd 3.6 corrects the membership record when a member starts. To check whether the record was corrected, take "
    "a new snapshot:",
    ShellCommand("etcd-dr snapshot save"),
)
_WAIT_FOR_EACH = hint("After each restart, wait until the member is healthy:", ShellCommand("etcd-dr health"))
_CHECK_AGAIN = hint("Then take a new snapshot to check the result:", ShellCommand("etcd-dr snapshot save"))
_JOIN_ANEW = hint(
    "These members can no longer be promoted. While the cluster has quorum, replace each one: remove it by ID, move "
    "its data directory aside, add it again as a learner, and promote it. List the members:",
    ShellCommand("etcd-dr members"),
)


@dataclass(frozen=True, slots=True)
class MembershipAdvice:
    """What one kind of wrong record means, and what to do about it. `next_step` is a hint.

    `is_note`: it does no harm before an upgrade that is far off, as on 3.4: each snapshot would warn of it for years.
    """

    is_really: Misrecorded
    summary: str
    next_step: str
    is_note: bool = False


def advise(
    misrecorded: Iterable[MisrecordedMember],
    *,
    owner: str,
    version: EtcdVersion | None,
    commands: Platform = _ANY_PLATFORM,
) -> tuple[MembershipAdvice, ...]:
    """Return what is to be said of a database, whose member is `owner` and runs this release; None: not known."""
    found = tuple(misrecorded)
    names = {kind: [each.said for each in found if each.is_really is kind] for kind in Misrecorded}
    minor = version.minor_line if version is not None else (3, 5)
    return tuple(
        MembershipAdvice(kind, _MEANINGS[kind].format(owner=owner, names=", ".join(names[kind])), next_step, is_note)
        for kind, next_step, is_note in (
            (Misrecorded.REMOVED, _clear_removed(minor, commands), minor < (3, 5)),
            (Misrecorded.LEARNER, _JOIN_ANEW, False),
            (Misrecorded.VOTER, _restart_twice(commands) if minor < (3, 6) else _CORRECTED_AT_A_START, True),
        )
        if names[kind]
    )


def _clear_removed(minor: tuple[int, int], commands: Platform) -> str:
    """Return the cure on a minor.

    3.6 removes a member from the v2 store as well, and ends where that lacks it (storev2.go,
    mustDeleteMemberFromStore). A raft snapshot that 3.6 writes has all members of the database, and the next start
    reads the v2 store from there. From then on 3.6 can remove them, and 3.5 takes them for members, too: it clears
    nothing any more.
    """
    remove = commands.remove_member("ID")
    if minor >= (3, 7):
        return hint(
            "If the cluster has quorum, remove each of these members by ID:",
            ShellCommand(remove),
            "If quorum is lost, first roll back to etcd 3.6, which does not count them as voting members:",
            ShellCommand("etcd-dr upgrade back --to 3.6"),
        )
    if minor == (3, 6):
        return hint(
            "Do not remove these members yet. On etcd 3.6, `member remove` would crash all members, and they would "
            "fail to restart. Take a snapshot first:",
            ShellCommand("etcd-dr snapshot save"),
            "Next, make every member write a new raft snapshot, which will include the stale members.",
            commands.renew_raft_snapshots(),
            "Wait until every member has written a new raft snapshot. Then remove each stale member by ID:",
            ShellCommand(remove),
        )
    return hint(
        f"Before you upgrade to etcd 3.6, restart each member with {_repairing(commands)}, one member at a time. "
        "These releases remove stale members from the database at startup. If a member already runs one of them, a "
        "restart is enough.",
        _WAIT_FOR_EACH,
        "If the cluster has run etcd 3.6, a stale member may still be in the member list. In that case, remove the "
        "member by ID while all members run 3.5:",
        ShellCommand(remove),
        _CHECK_AGAIN,
    )


def _repairing(commands: Platform) -> str:
    return f"etcd 3.5.26 or a later 3.5 release{commands.releases_with('3.5.26')}"


def _restart_twice(commands: Platform) -> str:
    return hint(
        f"Before you upgrade to etcd 3.6, restart each member with {_repairing(commands)}, one member at a time.",
        _WAIT_FOR_EACH,
        "After all members are upgraded, restart the affected members again. Only these releases correct the "
        "membership record in the database, and only at startup.",
        _CHECK_AGAIN,
    )


_MEANINGS = {
    Misrecorded.REMOVED: (
        "the database of {owner} still lists removed members: {names}. etcd 3.6 treats them as members again, and "
        "etcd 3.7 counts them as voting members, which can cause quorum loss"
    ),
    Misrecorded.LEARNER: (
        "the member list incorrectly shows these learners as voting members: {names}. Their addresses were "
        "changed before promotion, and raft still treats them as learners"
    ),
    Misrecorded.VOTER: (
        "the database of {owner} lists promoted voting members as learners: {names}. etcd 3.5 and earlier "
        "ignore this record, but etcd 3.6 uses it and may fail to start if two members are affected"
    ),
}
