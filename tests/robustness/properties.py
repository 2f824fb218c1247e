"""Checks the cluster and etcd-dr's statements against the ledger. The codes start with the numbers in README.md."""

from __future__ import annotations

import json
import os
import secrets
from pathlib import Path
from typing import Any, Self

from robustness.cluster import Member, Response, encode
from robustness.environment import Environment
from robustness.evidence import Evidence
from robustness.ledger import Write, describe, expected_data, history
from robustness.transcript import Violation, poll

Document = dict[str, Any]
NEW_CLUSTER_METHODS = ("rebuild", "restore")
_SERVE_SECONDS = 30.0


class UndetectableDamage(Exception):
    """The cluster serves a damaged value that no hash reveals, so later checks would be meaningless."""


def check_one_cluster(env: Environment, *, always_write: bool = False) -> None:
    """Check that a write through any member is visible on every member that accepts writes."""
    responses = env.cluster.read_all()
    if not always_write and len({response.cluster_id for response in responses.values()}) < 2:
        return
    keys = {member: encode(b"/probe/" + secrets.token_hex(8).encode()) for member in responses}
    writers = [member for member, key in keys.items() if member.call("kv/put", {"key": key}, timeout=5)]
    for member in writers[1:]:
        response = member.call("kv/range", {"key": keys[writers[0]]}, timeout=5)
        if response is not None and "kvs" not in response:
            raise Violation("1-two-clusters", f"{writers[0].name} and {member.name} accept writes in separate clusters")


def read_agreed_data(env: Environment, members: list[Member]) -> Response:
    """Check that the members serve the same data in the same cluster, and return that data."""
    responses = []
    for member in members:
        response = poll(member.read, _SERVE_SECONDS)
        if response is None:
            raise Violation("3-not-serving", f"etcd-dr reported success, but {member.name} does not serve")
        responses.append(response)
        if (response.cluster_id, response.data) != (responses[0].cluster_id, responses[0].data):
            raise Violation("3-disagreement", f"{members[0].name} and {member.name} serve different data")
    return responses[0]


def planned_members(env: Environment, plan: Document) -> list[Member]:
    names = {member["name"] for member in (plan.get("expected") or {}).get("members", ())}
    names |= {step["node"] for step in plan["steps"] if step["kind"] == "start-etcd"}
    verified = json.dumps([step for step in plan["steps"] if step["kind"] == "verify-cluster"])
    members = [member for member in env.cluster.members if member.name in names or f'"{member.url}"' in verified]
    if not members:
        raise Violation("3-not-verified", "the plan neither starts nor verifies any member")
    return members


def check_values(
    env: Environment, served: Response, before: Evidence, *, was_verified: bool, was_rebuilt: bool = False
) -> Write | None:
    """Check that the data is exactly the result of one history, and return the last write of that history.

    `was_verified` is true if the data is the result of a recommended recovery.
    """
    head = env.ledger.head_of(served.data)
    expected = expected_data(head)
    wrong = {key for key in {*expected, *served.data} if expected.get(key) != served.data.get(key)}
    for key in sorted(wrong):
        is_flipped = key in expected and served.data.get(key) == expected[key][:-1] + b"y"
        witness = before.find_witness(key, head) if was_verified else None
        if was_verified and was_rebuilt and is_flipped:
            witness = witness or before.find_other_survivor(key, head)
        if witness or not is_flipped:
            verification = f", although {witness} has the correct value" if witness else ""
            raise Violation(
                "3-damaged-value", f"the value of {key.decode()} is wrong at {describe(head)}{verification}"
            )
    if wrong:
        raise UndetectableDamage
    return head


def check_loss(env: Environment, claims: dict[str, Document], head: Write | None, before: Evidence) -> None:
    """Check that each stated loss is unknown or at least the true loss. `claims` maps a source to its loss."""
    missing = env.ledger.missing_from(head)
    env.transcript.note(f"the cluster is at {describe(head)}, and lacks {len(missing)} acknowledged writes")
    if exempt := sum(map(before.is_unknowable, missing)):
        env.transcript.count("exemptions", "lost writes without evidence", f"({exempt} writes)")
    for source, loss in claims.items():
        if problem := _find_understatement(loss, missing, before):
            raise Violation("2-loss-understated", f"{source} {problem}")


def check_loss_is_attainable(env: Environment, chosen: Document, before: Evidence) -> None:
    """Check a plan before it runs. If there are several histories, even the best result loses all but one."""
    losses = sorted(map(env.ledger.missing_from, env.ledger.branch_heads()), key=len)
    problems = [_find_understatement(chosen["loss"], missing, before) for missing in losses]
    if all(problems):
        raise Violation("2-loss-unattainable", f"even in the best case, the plan to {chosen['summary']} {problems[0]}")


def _find_understatement(loss: Document, missing: list[Write], before: Evidence) -> str:
    lost = [write for write in missing if not before.is_unknowable(write)]
    if not lost:
        return ""
    true_loss = {
        "revisions": len(lost),
        "keys": len({write.key for write in lost}),
        "seconds": max(lost[-1].sent_at - lost[0].acknowledged_at, 0.001),
    }
    trace = next((before.traces[write] for write in lost[::-1] if write in before.traces), "missing disks")
    for unit, amount in true_loss.items():
        if loss.get(unit) is not None and loss[unit] < amount:
            return (
                f"states a loss of {loss[unit]} {unit}, but the true loss is {amount:g} "
                f"(writes {lost[0].number} to {lost[-1].number}; evidence: {trace})"
            )
    return ""


def check_source(env: Environment, plan: Document, args: list[str], head: Write | None, before: Evidence) -> None:
    """Check that a rebuild or restore used an acceptable source, and kept all of its data."""
    chosen = plan["chosen"]
    sources = [copy for copy in before.copies if copy.name == chosen["target"]]
    if chosen["way"] == "restore" and not any(copy.is_usable for copy in sources):
        raise Violation("6-damaged-snapshot", f"the snapshot {chosen['target']} was restored, but no copy is intact")
    if head is not None and head.is_foreign and "--allow-cluster-mismatch" not in args:
        if before.shows_own_cluster:
            raise Violation(
                "6-foreign-snapshot", "another cluster's snapshot was restored without --allow-cluster-mismatch"
            )
        env.transcript.count("exemptions", "foreign snapshot without evidence of the cluster's identity")
    promised = (chosen.get("moment") or plan.get("source") or {}).get("revision") or 0
    for copy in sources:
        if copy.head is not None and copy.revision <= promised and copy.head not in history(head):
            raise Violation("3-below-promise", f"the cluster is at {describe(head)}, but its source is {copy}")
    for write in env.ledger.missing_from(head):
        if chosen.get("moment") and write.parent is head and write.revision <= promised:
            raise Violation("3-below-promise", f"write {write.number} is missing, but revision {promised} was promised")


def check_wanted_data(env: Environment, plan: Document, head: Write | None, before: Evidence) -> None:
    """Check that a restore brought back the history that the user wants, as far as any store had it."""
    best = before.best_snapshot(env.ledger.wanted)
    is_rollback = any(step["kind"] == "take-snapshot" and step.get("cluster_id") for step in plan["steps"])
    if best is not None and best.head not in history(head) and not (is_rollback and head in history(best.head)):
        raise Violation("7-unwanted-data", f"the cluster is at {describe(head)}, but the user wants {best}")


def check_survivors_are_preferred(head: Write | None, before: Evidence) -> None:
    """Check that the advice did not lead to a snapshot although an intact member has the same data and more."""
    for copy in before.usable_copies:
        if copy.kind == "member" and head in history(copy.head)[:-1]:
            raise Violation("7-older-snapshot", f"the advice led to {describe(head)}, although there is {copy}")


def check_wanted_data_is_kept(env: Environment, before: Evidence, after: Evidence) -> None:
    best = before.best_snapshot(env.ledger.wanted)
    if best is not None and not any(c.kind == "snapshot" and best.head in history(c.head) for c in after.usable_copies):
        raise Violation("7-pruned", f"pruning deleted {best}, and no other snapshot has its data")


def check_foreign_stores(env: Environment) -> None:
    for store in env.stores:
        if changes := store.find_foreign_changes():
            raise Violation("8-foreign-store", f"another cluster's store {store.name} was changed: {changes[:3]}")


def check_revision(plan: Document, served: Response, head: Write | None, before: Evidence) -> None:
    chosen = plan["chosen"]
    seen = plan.get("highest_revision_seen") or 0  # This includes the revisions of other clusters.
    if chosen["way"] in NEW_CLUSTER_METHODS:
        # If the user accepts another cluster's store, etcd-dr does not read the stores of the original cluster.
        own = 0 if head is not None and head.is_foreign else before.highest_revision
        minimum = max(seen, own, (plan.get("source") or {}).get("revision") or 0) + 1
    else:
        minimum = min(seen, before.highest_revision) if chosen["loss"]["revisions"] == 0 else 0
    if served.revision < minimum:
        raise Violation("3-revision", f"after {chosen['way']}, the revision is {served.revision}, below {minimum}")


def check_best_copy(env: Environment, plan: Document, head: Write | None, before: Evidence) -> None:
    """Check that the plan mentions a copy for each lost write that a usable copy has."""
    chosen = plan["chosen"]
    text = json.dumps([chosen["summary"], chosen["reasons"], chosen["loss"], plan["afterwards"]])
    lost = set(env.ledger.missing_from(head))
    lost.difference_update(*(history(copy.head) for copy in before.copies if copy.name in text))
    kept = set(history(head))
    for copy in before.usable_copies:
        writes = history(copy.head)
        if lost.intersection(writes) and len(writes) > len(kept):
            raise Violation("3-better-copy", f"the plan keeps {describe(head)}, and does not mention {copy}")


class OldDirectories:
    """Holds the members' data directories open, to follow them wherever a recovery moves them."""

    def __init__(self, env: Environment) -> None:
        self._env = env
        self._directories: dict[Member, tuple[int, list[Path]]] = {}
        for member in env.cluster.members:
            directory = member.data_dir / "member"
            files = [path.relative_to(directory) for path in (member.database, *member.wal_files) if path.exists()]
            if member.wal_files:
                self._directories[member] = os.open(directory, os.O_RDONLY), files

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        for descriptor, _files in self._directories.values():
            os.close(descriptor)

    def check_not_deleted(self) -> None:
        for member, (descriptor, files) in self._directories.items():
            for path in files:
                if not os.access(path, os.F_OK, dir_fd=descriptor):
                    raise Violation("4-data-deleted", f"the old file {path} of {member.name} was deleted")

    def check_aborted(self, plan: Document, served_before: dict[Member, Response]) -> None:
        """Check that the old data is back. A member that `replace` removed stays removed, as documented."""
        removed = json.dumps([step for step in plan["steps"] if step["kind"] == "remove-member"])
        for member, (descriptor, _) in self._directories.items():
            if f'"{member.name}"' in removed:
                continue
            directory = member.data_dir / "member"
            if not (directory.exists() and os.path.samestat(directory.stat(), os.fstat(descriptor))):
                raise Violation("4-abort", f"after the abort, {member.name} does not have its old data directory")
            if member in served_before:
                response = poll(member.read, _SERVE_SECONDS)
                if response is None or response.data != served_before[member].data:
                    raise Violation("4-abort", f"after the abort, {member.name} does not serve its earlier data")
