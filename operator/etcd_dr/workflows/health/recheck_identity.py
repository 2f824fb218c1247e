"""Reads doubtful pairs of endpoints again, so that `domain/members/identity.py` can tell their clusters apart."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace

from etcd_dr.concurrency import run_all
from etcd_dr.domain.members.identity import MemberReading, Recheck, pairs_to_recheck, revision_to_hash
from etcd_dr.errors import EtcdDrError, EtcdError, MemberTimeout
from etcd_dr.ports.etcd import EtcdMember

_PARALLEL_PAIRS = 6


def recheck_identities(
    readings: Sequence[MemberReading], connections: Mapping[str, EtcdMember], *, deadline: float
) -> tuple[Recheck, ...]:
    """Return a recheck of each doubtful pair that responds in time. `deadline` is the timeout of each request."""
    pairs = pairs_to_recheck(readings)
    if not pairs:
        return ()
    rechecks = run_all(lambda pair: _recheck(pair, connections, deadline), pairs, limit=_PARALLEL_PAIRS)
    return tuple(recheck for recheck in rechecks if recheck is not None)


def _recheck(pair: Sequence[MemberReading], connections: Mapping[str, EtcdMember], deadline: float) -> Recheck | None:
    recheck = Recheck(frozenset(reading.endpoint for reading in pair))
    order = (*pair, *pair)
    try:
        readings = tuple(_read_again(earlier, connections[earlier.endpoint], deadline) for earlier in order)
    except MemberTimeout:
        return None
    except EtcdDrError:  # A member exits when it learns of its removal.
        return recheck
    if any(later.member_id != earlier.member_id for earlier, later in zip(order, readings, strict=True)):
        return recheck  # A load balancer has chosen another member.
    recheck = replace(recheck, readings=readings)
    if revision := revision_to_hash(recheck):
        with suppress(EtcdError):
            hashes = [connections[reading.endpoint].hash_kv(revision=revision, deadline=deadline) for reading in pair]
            return replace(recheck, hashes=tuple(hashes))
    return recheck


def _read_again(earlier: MemberReading, member: EtcdMember, deadline: float) -> MemberReading:
    """Repeat only the requests that succeeded before, because the others wait for a quorum."""
    if earlier.is_current:
        member.read(linearizable=True, deadline=deadline)
    member_list = member.member_list(linearizable=False, deadline=deadline) if earlier.members else None
    return replace(earlier, status=member.status(deadline=deadline), member_list=member_list)
