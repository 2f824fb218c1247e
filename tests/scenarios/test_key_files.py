"""The API server's key files are tried on the Secrets of each snapshot, so that a wrong one is known before it is needed."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from etcd_dr.adapters.companions import LocalFiles
from etcd_dr.adapters.kubernetes.encryption import read_keys
from etcd_dr.domain.snapshots.companions import CompanionFile, CompanionLimits
from etcd_dr.domain.snapshots.manifest import KeyFileTrial
from etcd_dr.domain.snapshots.proof import ProofLevel
from etcd_dr.ports.context import Cancellation
from etcd_dr.ports.machine import GatheredFiles
from etcd_dr.workflows.snapshots.companions import CompanionOrder
from etcd_dr.workflows.snapshots.expectations import KeyFiles
from etcd_dr.workflows.snapshots.take import SnapshotOrder, SnapshotOutcome, take_snapshot
from etcd_dr.workflows.snapshots.verify import verify_snapshot
from fakes.codec import FakeDecoder
from fakes.sealed_values import encryption_config, seal
from scenarios.world import World

OLD, NEW = bytes(range(32)), bytes(32)
NAME = "cp1/etc/kubernetes/enc/enc.yaml"


class Files:
    """Implements ports.machine.CompanionSource."""

    def __init__(self, **bodies: bytes) -> None:
        """Each node has another file at the same place."""
        self._files = tuple(CompanionFile(NAME.replace("cp1", node), 0o600, body) for node, body in bodies.items())

    def gather(self, *, limits: CompanionLimits, cancellation: Cancellation) -> GatheredFiles:
        return GatheredFiles(self._files)


@pytest.fixture
def world(tmp_path: Path) -> World:
    return World(tmp_path, keys=100)


def put(world: World, *values: bytes) -> None:
    """Write Secrets, the oldest first."""
    for number, value in enumerate(values):
        world.database.put(f"/registry/secrets/shop/s{number}".encode(), value)
    world.share(world.database)


def take(world: World, *, named: Path | None = None, **bodies: bytes) -> SnapshotOutcome:
    key_files = KeyFiles(read_keys, LocalFiles([str(named)]) if named else None)
    companions = CompanionOrder([Files(**bodies)]) if bodies else None
    order = SnapshotOrder(reason="on-demand", taken_by="test")
    return take_snapshot(order, ports=replace(world.ports, companions=companions, key_files=key_files))


def found(outcome: SnapshotOutcome) -> dict[str, tuple[int, int]]:
    """Return of each file how many values it opens, and how many were tried."""
    return {each.name.partition("/")[0]: (each.opened, each.tried) for each in outcome.snapshot.manifest.key_files}


def test_overwritten_file_is_told_at_once_and_costs_no_snapshot(world: World) -> None:
    """The API server still has the old key in memory, and the new file has another one of the same name."""
    put(world, *(seal("aescbc", OLD, nonce=number) for number in range(20)))

    outcome = take(world, cp1=encryption_config(("aescbc", "key1", NEW)))

    assert found(outcome) == {"cp1": (0, 5)}
    assert [warning for warning in outcome.warnings if "enc.yaml" in warning]
    assert outcome.snapshot.is_proven
    assert world.catalogue.snapshots[-1].manifest.key_files == outcome.snapshot.manifest.key_files


def test_right_file_opens_all(world: World) -> None:
    put(world, seal("aescbc", OLD), seal("aescbc", NEW, name="rotated-2026-03-09T09:46:54Z"))

    keys = ("aescbc", "rotated-2026-03-09T09:46:54Z", NEW), ("aescbc", "key1", OLD)
    outcome = take(world, cp1=encryption_config(*keys))

    assert found(outcome) == {"cp1": (2, 2)}
    assert outcome.warnings == ()


def test_key_that_was_taken_out_too_early_is_missed(world: World) -> None:
    """After a rotation an old Secret that nobody wrote anew still needs the old key."""
    put(world, seal("aescbc", OLD), *(seal("aescbc", NEW, name="key2", nonce=number) for number in range(50)))

    [trial] = take(world, cp1=encryption_config(("aescbc", "key2", NEW))).snapshot.manifest.key_files

    assert (trial.opened, trial.tried, trial.problem) == (5, 6, "has no key aescbc key1")


def test_each_node_has_its_own_file(world: World) -> None:
    put(world, seal("secretbox", OLD))

    right, wrong = (encryption_config(("secretbox", "key1", secret)) for secret in (OLD, NEW))
    outcome = take(world, cp1=right, cp2=wrong, cp3=b"", cp4=encryption_config())

    assert found(outcome) == {"cp1": (1, 1), "cp2": (0, 1), "cp3": (0, 1), "cp4": (0, 1)}


@pytest.mark.parametrize(
    "values",
    [(), (b"k8s\0in clear",), (b"k8s:enc:kms:v2:vault:\x0a\x05bytes", b"k8s:enc:kms:v1:vault:\x00\x05bytes")],
    ids=["no Secret", "in clear", "kms"],
)
def test_nothing_is_claimed_where_no_file_has_the_key(values: tuple[bytes, ...], world: World) -> None:
    put(world, *values)

    assert found(take(world, cp1=encryption_config(("aescbc", "key1", NEW)))) == {}


def test_deleted_and_rewritten_secrets_need_no_key(world: World) -> None:
    """Their old versions are there until the next compaction."""
    put(world, seal("aescbc", OLD), seal("aescbc", OLD))
    put(world, seal("aescbc", NEW, name="key2"))
    world.database.delete(b"/registry/secrets/shop/s1")
    world.share(world.database)

    assert found(take(world, cp1=encryption_config(("aescbc", "key2", NEW)))) == {"cp1": (1, 1)}


def test_file_that_is_only_named_is_tried_and_not_stored(world: World, tmp_path: Path) -> None:
    """Where that cannot be read, there is none for a recovery either."""
    put(world, seal("aescbc", OLD))
    file = tmp_path / "keys"
    file.write_bytes(encryption_config(("aescbc", "key1", OLD)))

    outcome, gone = take(world, named=file), take(world, named=tmp_path / "gone")

    assert found(outcome) == {"local": (1, 1)}
    assert outcome.snapshot.manifest.companions is None
    assert found(gone) == {"local": (0, 1)}


def test_verification_tries_the_stored_files_where_it_has_the_key(world: World) -> None:
    """Also of a snapshot that was taken before they were tried; without the key it says what was found then."""
    put(world, seal("aescbc", OLD))
    order = SnapshotOrder(reason="on-demand", taken_by="test")
    companions = CompanionOrder([Files(cp1=encryption_config(("aescbc", "key1", NEW)))])
    untried = take_snapshot(order, ports=replace(world.ports, companions=companions)).snapshot

    def verified(decoder: FakeDecoder) -> tuple[KeyFileTrial, ...]:
        ports = replace(world.ports, decoder=decoder, key_files=KeyFiles(read_keys))
        outcome = verify_snapshot(untried, up_to=ProofLevel.INTACT, ports=ports)
        assert not outcome.is_damaged
        return outcome.key_files

    assert untried.manifest.key_files == ()
    assert [each.opened for each in verified(world.decoder)] == [0]
    assert verified(FakeDecoder()) == ()
