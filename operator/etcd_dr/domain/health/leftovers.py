"""Decides what the leftover data on the nodes means for the cluster, for `doctor` and for recoveries.

Leftover data is only ever offered. It is reported as missing from the cluster if all of the following apply:

- The members' data directories are new, and were created soon after the last write to the leftover data.
- The cluster was not restored, and does not share its oldest records with the leftover data. Backups, and the
  directories that were replaced by a restore or a new member, have the same oldest records as the cluster.
- The leftover data has more revisions or more bytes. The cluster's own writes therefore do not hide it.

If only some of this is known, the data is offered without an alarm.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from enum import Enum, auto

from etcd_dr.domain.clock_skew import format_time_ago
from etcd_dr.domain.cluster import quorum_size
from etcd_dr.domain.cluster_fingerprint import ClusterMatch
from etcd_dr.domain.nodes.leftover_data import MAX_OUTAGE, DatabaseOutline, LeftoverData
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.text import format_count, format_size
from etcd_dr.hints import ShellCommand, hint

_MAX_LISTED = 6
_KUBERNETES_PREFIX = b"/registry/"


class LeftoverRelation(Enum):
    """How leftover data that predates a new cluster relates to that cluster."""

    MISSING = auto()
    """The cluster has replaced the data, and has less."""
    UNRELATED = auto()
    """The data has another history, but nothing else indicates a loss."""
    UNKNOWN = auto()


@dataclass(frozen=True, slots=True)
class LeftoverOffer:
    """Leftover data that the user could restore. Its time is converted to this machine's clock."""

    node: str
    data: LeftoverData
    relation: LeftoverRelation = LeftoverRelation.UNKNOWN

    @property
    def label(self) -> str:
        return f"{self.data.path} on {self.node}"


def list_leftovers(nodes: Sequence[NodeReport]) -> list[LeftoverOffer]:
    """Return all leftover data, newest first."""
    offers = [
        LeftoverOffer(node.name, replace(leftover, written_at=leftover.written_at - _clock_offset(node)))
        for node in nodes
        for leftover in node.leftover_search.leftovers
    ]
    return sorted(offers, key=_recency, reverse=True)


def _recency(offer: LeftoverOffer) -> tuple[datetime, int]:
    return offer.data.written_at, offer.data.outline.revision if offer.data.outline is not None else 0


def _clock_offset(node: NodeReport) -> timedelta:
    """Return how far the node's clock is ahead, or zero if the difference is within the margin of error."""
    is_skewed = node.clock is not None and node.clock.min_skew_seconds > 0
    return timedelta(seconds=node.clock.offset_seconds if node.clock is not None and is_skewed else 0)


def compare_leftovers(
    nodes: Sequence[NodeReport], *, member_count: int, now: datetime, reported: DatabaseOutline | None = None
) -> list[LeftoverOffer]:
    """Return the leftover data that the members' current data may have replaced, newest first.

    `reported` is the cluster's state according to its members. It is used if no current database was read.
    """
    outlines = [node.leftover_search.current for node in nodes if node.leftover_search.current is not None]
    current = max(outlines, key=lambda outline: outline.revision, default=reported)
    if current is None or current.was_restored:
        return []
    creation_times = [
        node.data.created_at - _clock_offset(node)
        for node in nodes
        if node.data is not None and node.data.created_at is not None and not node.data.is_empty
    ]
    created_at = min(creation_times, default=None)
    is_majority_new = len(creation_times) >= quorum_size(max(member_count, 1))
    offers = []
    for offer in list_leftovers(nodes):
        if offer.data.may_have_been_replaced(created_at, now=now):
            relation = _relate(offer.data, current, created_at=created_at, is_majority_new=is_majority_new)
            if relation is not None:
                offers.append(replace(offer, relation=relation))
    return offers


def _relate(
    leftover: LeftoverData, current: DatabaseOutline, *, created_at: datetime | None, is_majority_new: bool
) -> LeftoverRelation | None:
    """Return the relation, or None if the cluster continues the history of the leftover data."""
    was_recently_used = current.is_empty or created_at is None or created_at - leftover.written_at <= MAX_OUTAGE
    old = leftover.outline
    if old is None:
        # Damage is the usual reason for renaming a directory. It is harmless if only a minority has started again.
        is_missing = bool(leftover.damage) and is_majority_new and was_recently_used
        return LeftoverRelation.MISSING if is_missing else LeftoverRelation.UNKNOWN
    match = _compare_origins(old, current)
    if match is ClusterMatch.SAME:
        return None
    is_larger = current.used_bytes is not None and (old.used_bytes or 0) > current.used_bytes
    has_more = old.revision > current.revision or is_larger
    if has_more and was_recently_used:
        return LeftoverRelation.MISSING
    return LeftoverRelation.UNRELATED if match is ClusterMatch.DIFFERENT else LeftoverRelation.UNKNOWN


def _compare_origins(first: DatabaseOutline, second: DatabaseOutline) -> ClusterMatch:
    """Return whether two databases began with the same writes, even if they have diverged since."""
    common = sorted(first.oldest_records.keys() & second.oldest_records.keys())
    if not common:
        return ClusterMatch.UNKNOWN
    matches = [first.oldest_records[position] == second.oldest_records[position] for position in common]
    # Every Kubernetes cluster begins with the same few records, but its objects have random UIDs.
    is_kubernetes = _KUBERNETES_PREFIX in first.oldest_records[common[0]]
    is_same = all(matches) if is_kubernetes else matches[0]
    return ClusterMatch.SAME if is_same else ClusterMatch.DIFFERENT


def missing_leftovers(offers: Sequence[LeftoverOffer]) -> list[LeftoverOffer]:
    return [offer for offer in offers if offer.relation is LeftoverRelation.MISSING]


def describe_missing_data(offers: Sequence[LeftoverOffer]) -> str:
    """Return a problem description if any of the offers is missing from the cluster, or else an empty string."""
    missing = missing_leftovers(offers)
    if not missing:
        return ""
    more = f" (and in {format_count(len(missing) - 1, 'more location')})" if len(missing) > 1 else ""
    return hint(
        f"the cluster has started without the data in {missing[0].label}{more}",
        "The cluster was probably bootstrapped again on empty directories. Do not delete the old data.",
        "If you emptied the cluster on purpose, move the old data off the nodes to clear this warning.",
    )


def describe_older_data(offers: Sequence[LeftoverOffer], *, now: datetime) -> str:
    """Return a description of offers that are not known to be missing, or an empty string if there are none."""
    if not offers:
        return ""
    summary = "the nodes have etcd data from before this cluster started, and it is unknown whether the cluster has it"
    if all(offer.relation is LeftoverRelation.UNRELATED for offer in offers):
        summary = "the nodes have etcd data from before this cluster started, which has a different history"
    return hint(
        summary,
        "If the cluster has the data that you expect, no action is needed.",
        format_offers(offers, now=now, replaces_cluster=True),
    )


def format_offers(offers: Sequence[LeftoverOffer], *, now: datetime, replaces_cluster: bool = False) -> str:
    """Return a hint with the command that restores each offer.

    Set `replaces_cluster` if the members have data, which a restore discards only with consent.
    """
    if not offers:
        return ""
    # Frequent backups must not push a member's own data off the list.
    important = sorted(offers, key=lambda offer: offer.data.is_from_recovery or not offer.data.is_directory)
    listed = [offer for offer in offers if offer in important[:_MAX_LISTED]]
    consequence = " This discards the cluster's current data." if replaces_cluster else ""
    which = "the data, run this command" if len(listed) == 1 else "one of these copies, run its command"
    parts: list[str | ShellCommand] = [f"To restore {which} as root on the node that has it.{consequence}"]
    for offer in listed:
        flag = " --allow-data-loss" if replaces_cluster else ""
        parts.append(f"On {offer.node} ({', '.join(_describe(offer.data, now=now))}):")
        parts.append(ShellCommand(f"etcd-dr restore {shlex.quote(offer.data.path)}{flag}"))
    if len(offers) > len(listed):
        parts.append(f"Not listed: {format_count(len(offers) - len(listed), 'more copy', 'more copies')}.")
    return hint(*parts)


def _describe(leftover: LeftoverData, *, now: datetime) -> Iterator[str]:
    outline = leftover.outline
    yield f"last written {format_time_ago(leftover.written_at, now=now)}"
    is_preallocated = leftover.is_directory and outline is not None
    yield format_size((outline.used_bytes or 0) if outline is not None and is_preallocated else leftover.size_bytes)
    if outline is not None:
        yield f"revision {outline.revision}"
    else:
        yield "damaged database" if leftover.damage else "contents not checked"
    if leftover.is_from_recovery:
        yield "moved aside by a recovery"


def describe_incomplete_searches(nodes: Sequence[NodeReport]) -> str:
    return hint(
        *(
            f"The search for old data on {node.name} is incomplete, because {node.leftover_search.problem}."
            for node in nodes
            if node.leftover_search.problem
        )
    )
