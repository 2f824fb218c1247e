"""Each schedule slot produces exactly one snapshot, even if replicas run concurrently or crash."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime, timedelta
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from builders.environment import FakeEnvironment
from etcd_dr.domain.records import canonical_json
from etcd_dr.domain.snapshots.manifest import Manifest
from etcd_dr.domain.snapshots.slot_claims import MAX_DECISION_BYTES, SlotClaim, claim_number
from etcd_dr.errors import Busy, ManifestInvalid, ManifestVersionUnknown
from etcd_dr.ports.operator import LeadershipMode, Term
from etcd_dr.workflows.snapshots.commit import discard_folder, put_manifest
from etcd_dr.workflows.snapshots.slots import BusySlot, ClaimedSlot, CompletedSlot, SlotArbiter
from fakes.catalog import snapshot
from fakes.clock import START_TIME
from fakes.object_store import FakeObjectStore
from fakes.signers import SigningUser

LIFETIME = timedelta(minutes=15)


class Replica:
    """An operator replica with its own arbiter. Without a fencing token, it runs in survival mode."""

    def __init__(self, env: FakeEnvironment, name: str, *, fencing: int | None = None) -> None:
        mode = LeadershipMode.SURVIVAL if fencing is None else LeadershipMode.LEASES
        self._env = env
        self._term = Term("prod", env.cancellation, env.cancellation, mode=mode, fencing=fencing, holder=name)
        self.arbiter = SlotArbiter(env.archive, now=env.clock.monotonic)

    def acquire(self, slot: datetime = START_TIME) -> ClaimedSlot | BusySlot | CompletedSlot:
        return self.arbiter.acquire(slot, self._term, lifetime=LIFETIME)

    def decide_without_commit(self) -> Manifest:
        """Claim the slot, upload a snapshot and write the decision, but do not store the manifest."""
        claim = self.acquire()
        assert isinstance(claim, ClaimedSlot)
        manifest = upload_data(self._env)
        self.arbiter.decide(claim, manifest)
        return manifest


def upload_data(env: FakeEnvironment) -> Manifest:
    """Store the data of a new snapshot, and return its uncommitted manifest."""
    manifest = snapshot(env.clock.now(), token=env.tokens.token(), plain=b"data").manifest
    env.store.put(env.layout.data(manifest.snapshot_id), b"data", if_absent=True)
    return manifest


def unvalidated_claim(life_seconds: float) -> bytes:
    claim = SlotClaim.model_construct(
        cluster="prod", slot=START_TIME, holder="x", claimed_at=START_TIME, token="0", life_seconds=life_seconds
    )
    return canonical_json(claim)


def require_signatures(env: FakeEnvironment) -> None:
    owner = SigningUser(env.directory, "owner")
    env.store.signatures = owner.signatures(trusting=[owner])


def committed_manifests(env: FakeEnvironment) -> list[str]:
    return [key for key in env.store.keys if key.endswith("/manifest.json")]


def test_claim_blocks_a_replica_for_its_lifetime_after_it_is_first_seen(env: FakeEnvironment) -> None:
    """The blocked replica retries after a quarter of the lifetime, or after a minute if that is shorter."""
    assert isinstance(Replica(env, "a").acquire(), ClaimedSlot)
    waiting = Replica(env, "b")

    assert waiting.acquire().seconds == 60
    env.clock.advance(LIFETIME.total_seconds() - 1)
    assert isinstance(waiting.acquire(), BusySlot)
    env.clock.advance(1)
    assert isinstance(waiting.acquire(), ClaimedSlot)


def test_only_a_higher_fencing_token_supersedes_a_claim_immediately(env: FakeEnvironment) -> None:
    assert isinstance(Replica(env, "a", fencing=4).acquire(), ClaimedSlot)

    assert isinstance(Replica(env, "b", fencing=3).acquire(), BusySlot)
    assert isinstance(Replica(env, "c", fencing=None).acquire(), BusySlot)
    assert isinstance(Replica(env, "d", fencing=5).acquire(), ClaimedSlot)


@pytest.mark.parametrize(
    "body",
    [
        pytest.param(b"{}", id="missing fields"),
        # Python's JSON parser accepts NaN. No elapsed time is greater than NaN, so the claim would never expire.
        pytest.param(unvalidated_claim(life_seconds=float("nan")), id="NaN lifetime"),
        pytest.param(unvalidated_claim(life_seconds=-1.0), id="negative lifetime"),
    ],
)
def test_invalid_claim_is_logged_and_superseded(env: FakeEnvironment, body: bytes) -> None:
    env.store.add_object(f"{env.layout.slot_claims(START_TIME)}000007.json", body)

    claim = Replica(env, "a").acquire()

    assert claim.key.endswith("/000008.json")
    assert env.events.named("slot.claim_unreadable")


def test_excessive_claim_lifetime_is_capped(env: FakeEnvironment) -> None:
    """Anyone with write access to the store could otherwise block all future slots."""
    env.store.add_object(f"{env.layout.slot_claims(START_TIME)}000001.json", unvalidated_claim(life_seconds=1e12))
    replica = Replica(env, "a")

    assert isinstance(replica.acquire(), BusySlot)
    env.clock.advance(2 * LIFETIME.total_seconds())
    assert isinstance(replica.acquire(), ClaimedSlot)


def test_other_object_names_are_not_parsed_as_claims() -> None:
    names = ["1.json", "000001.json/x", "decision.json", "../000001.json", "\u0660\u0660\u0660\u0660\u0660\u0661.json"]

    assert {claim_number(name) for name in names} == {None}


@pytest.mark.parametrize(
    ("body", "error"),
    [
        pytest.param(b"nonsense", ManifestInvalid, id="invalid JSON"),
        pytest.param(b'{"version": 2}', ManifestVersionUnknown, id="newer version"),
        pytest.param(None, ManifestInvalid, id="copied from another slot"),
    ],
)
def test_unreadable_decision_is_an_error(env: FakeEnvironment, body: bytes | None, error: type[Exception]) -> None:
    """Ignoring the decision could produce a second snapshot."""
    replica = Replica(env, "a")
    replica.decide_without_commit()
    later = START_TIME + timedelta(hours=1)
    env.store.add_object(env.layout.decision(later), body or env.store.body(env.layout.decision(START_TIME)))

    with pytest.raises(error):
        replica.acquire(later)


def test_oversized_decision_does_not_block_the_slot_if_signatures_are_required(env: FakeEnvironment) -> None:
    require_signatures(env)
    env.store.add_object(env.layout.decision(START_TIME), b" " * (MAX_DECISION_BYTES + 1))
    replica = Replica(env, "a")

    manifest = replica.decide_without_commit()

    assert replica.acquire() == CompletedSlot(f"committed snapshot {manifest.id}, which was left uncommitted by a")


def test_untrusted_decision_is_replaced_and_not_committed(env: FakeEnvironment) -> None:
    """Committing it would sign a manifest that an attacker may have written."""
    Replica(env, "a", fencing=1).decide_without_commit()
    require_signatures(env)
    env.clock.advance(3600)
    replica = Replica(env, "b", fencing=2)

    manifest = replica.decide_without_commit()

    assert committed_manifests(env) == []
    assert env.events.named("slot.decision_replaced")
    assert replica.acquire() == CompletedSlot(f"committed snapshot {manifest.id}, which was left uncommitted by b")


def test_signing_replica_does_not_commit_an_unsigned_decision(env: FakeEnvironment, tmp_path: Path) -> None:
    """No signers are configured yet. The replica retakes the snapshot that an older release left unfinished."""
    Replica(env, "a", fencing=1).decide_without_commit()
    env.store.signatures = SigningUser(tmp_path, "owner").signatures()
    replica = Replica(env, "b", fencing=2)
    assert isinstance(replica.acquire(), BusySlot)
    env.clock.advance(60)

    manifest = replica.decide_without_commit()
    put_manifest(env.archive, manifest)

    assert committed_manifests(env) == [env.layout.manifest(manifest.snapshot_id)]


def test_snapshot_that_is_being_deleted_is_not_committed_again(env: FakeEnvironment) -> None:
    """The manifest is deleted first. A replica that sees this state waits, and then finds that the data is missing."""
    manifest = Replica(env, "a").decide_without_commit()
    replica = Replica(env, "b")
    assert isinstance(replica.acquire(), BusySlot)

    env.store.lose(env.layout.data(manifest.snapshot_id))
    env.clock.advance(60)

    assert isinstance(replica.acquire(), CompletedSlot)
    assert committed_manifests(env) == []


def test_race_can_produce_two_snapshots_without_conditional_writes(env: FakeEnvironment) -> None:
    """This is a documented limit of stores that ignore If-None-Match."""
    env.store = FakeObjectStore(now=env.clock.now, put_if_absent=False)
    first = Replica(env, "a", fencing=1)
    second = Replica(env, "b", fencing=2)
    first_claim = first.acquire()
    second_claim = second.acquire()
    first_manifest = upload_data(env)
    second_manifest = upload_data(env)

    def decide_concurrently(key: str) -> None:
        env.store.faults.between_check_and_put = None
        second.arbiter.decide(second_claim, second_manifest)

    env.store.faults.between_check_and_put = decide_concurrently

    first.arbiter.decide(first_claim, first_manifest)  # Neither decision is rejected, so both replicas commit.
    put_manifest(env.archive, first_manifest)
    put_manifest(env.archive, second_manifest)

    assert len(committed_manifests(env)) == 2


def slot_steps(env: FakeEnvironment, replica: Replica) -> Iterator[str]:
    """Process the slot as the operator does, and pause after each step that accesses the store."""
    while not isinstance(slot := replica.acquire(), CompletedSlot):
        yield "checked"
        if isinstance(slot, BusySlot):
            env.clock.advance(slot.seconds)
            continue
        manifest = upload_data(env)
        yield "uploaded"
        try:
            replica.arbiter.decide(slot, manifest)
        except Busy:
            discard_folder(env.archive, manifest.snapshot_id)
            return
        yield "decided"
        put_manifest(env.archive, manifest)
        yield "committed"


@settings(max_examples=3 * settings.default.max_examples)
@given(
    fencing_tokens=st.lists(st.none() | st.integers(1, 4), min_size=2, max_size=4),
    turns=st.lists(st.tuples(st.integers(0, 3), st.sampled_from([False, False, False, True])), max_size=40),
)
def test_any_interleaving_with_crashes_produces_exactly_one_snapshot(
    fencing_tokens: list[int | None], turns: list[tuple[int, bool]]
) -> None:
    """In each turn, one replica runs a step or crashes. At least one replica then runs to completion."""
    env = FakeEnvironment()
    running = {
        number: slot_steps(env, Replica(env, f"r{number}", fencing=token))
        for number, token in enumerate(fencing_tokens)
    }

    for number, crashes in turns:
        if number in running and (crashes or next(running[number], None) is None):
            del running[number]
        assert len(committed_manifests(env)) <= 1
    for steps in (slot_steps(env, Replica(env, "survivor")), *running.values()):
        list(steps)

    assert len(committed_manifests(env)) == 1
