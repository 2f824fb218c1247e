"""A stopped member's database counts as damaged only if a real etcd proves it, and the better result is kept."""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path
from random import Random

import pytest

from builders.command_line import CommandLine
from builders.stopped_member import PAGE_BYTES, CountingReplayer, StoppedMember, encode, values_of
from etcd_dr.boltdb.single_pages import read_metas
from etcd_dr.domain.wal_replay.result import BaseState
from fakes.etcd_database import EtcdDatabase
from fakes.member_log import Request, alarm, bytes_field, delete, put, txn, update, varint_field
from real.peers.local_cluster import EtcdBinaries, LocalCluster, find_etcd_binaries
from skips import skip_for_missing_program

pytestmark = pytest.mark.suite("recovery")

LARGE = Random(1).randbytes(20_000)


@pytest.fixture
def member(tmp_path: Path, etcd_binaries: EtcdBinaries) -> StoppedMember:
    return StoppedMember(tmp_path, CountingReplayer(etcd_binaries.etcd.parent))


def create(key: bytes, value: bytes) -> Request:
    return update(key, value, revision=0)


def creations(numbers: range, *, prefix: bytes = b"/app") -> list[Request]:
    return [create(b"%s/%d" % (prefix, number), b"value %d" % number) for number in numbers]


def puts(numbers: range) -> list[Request]:
    return [put(b"/app/%d" % number, b"value %d" % number) for number in numbers]


def compact(revision: int) -> Request:
    return 7, varint_field(1, revision)


OLD_WRITES = [*creations(range(5)), create(b"/lock", b"node-a")]
IDLE_REQUESTS = {
    "failed lock attempts": [create(b"/lock", b"node-b")] * 5200,
    "repeated creations": [*creations(range(5)), create(b"/lock", b"node-b")],
    "rejected writes": [alarm(is_raised=True), *[put(b"/retry", b"x")] * 5200, alarm(is_raised=False)],
    "unknown lease": [put(b"/lock", b"node-b", lease=9)],
    "compacted deletion": [put(b"/gone", b"x"), delete(b"/gone"), compact(9), update(b"/gone", b"y", revision=8)],
}


@pytest.mark.every_etcd
@pytest.mark.parametrize("purged", [0, len(OLD_WRITES)], ids=["complete WAL", "purged WAL"])
@pytest.mark.parametrize("later_writes", [0, 3])
@pytest.mark.parametrize("name", IDLE_REQUESTS)
def test_requests_without_an_effect_raise_no_alarm(
    member: StoppedMember, name: str, later_writes: int, purged: int
) -> None:
    requests = encode([*OLD_WRITES, *IDLE_REQUESTS[name], *puts(range(10, 10 + later_writes))])
    member.apply(requests)
    member.log(requests, purged=purged)

    state = member.build_state()

    assert state.replay.is_database_alone
    assert (state.replay.damage, state.replay.wal.problem, state.replay.warnings) == ("", "", ())
    assert values_of(state)[b"/lock"] == b"node-a"


def test_writes_that_an_active_alarm_rejects_raise_no_alarm(member: StoppedMember) -> None:
    requests = encode([*OLD_WRITES, alarm(is_raised=True), *[put(b"/retry", b"x")] * 3])
    member.apply(requests)
    member.log(requests, purged=len(OLD_WRITES) + 1)

    replay = member.build_state().replay

    assert (replay.is_database_alone, replay.damage, replay.wal.problem, replay.warnings) == (True, "", "", ())


@pytest.mark.suite("integration")
@pytest.mark.parametrize("purged", [0, 8])
def test_healthy_member_needs_no_replay(member: StoppedMember, purged: int) -> None:
    conflict = update(b"/app/0", b"stale 0", revision=1)
    retry = update(b"/app/0", b"newer 0", revision=2)
    history = [*creations(range(20)), conflict, retry, delete(b"/app/1"), compact(22), *puts(range(20, 25))]
    member.apply(encode(history))
    member.log(encode(history), purged=purged)
    member.store_snapshot(encode(history[:10]))

    state = member.build_state()

    assert state.replay.is_database_alone
    assert member.replayer.count == 0


def with_large_value() -> list[bytes]:
    """Return requests after which the large value is old and lies before the compacted revision."""
    return encode([*puts(range(10)), create(b"/large", LARGE), *puts(range(10, 2200)), compact(2000)])


@pytest.mark.parametrize("filler", [b"\0", b"x"], ids=["zeros", "old contents"])
@pytest.mark.parametrize(
    ("purged", "snapshot", "base"),
    [(0, 0, BaseState.EMPTY), (5, 7, BaseState.SNAPSHOT), (5, 50, BaseState.SNAPSHOT), (5, 0, BaseState.DATABASE)],
    ids=["complete WAL", "older snapshot", "newer snapshot", "no other base"],
)
def test_lost_page_of_an_old_value_is_recovered(
    member: StoppedMember, filler: bytes, purged: int, snapshot: int, base: BaseState
) -> None:
    requests = with_large_value()
    member.apply(requests[:-5])
    member.log(requests, purged=purged)
    if snapshot:
        member.store_snapshot(requests[:snapshot])
    member.overwrite_page_in(LARGE, filler)

    state = member.build_state()

    assert values_of(state)[b"/large"] == LARGE
    assert len(values_of(state)) == 2201
    assert "/large" in state.replay.damage
    assert (state.replay.base, state.replay.warnings) == (base, ())


@pytest.mark.suite("integration")
def test_zeroed_value_is_repaired_without_etcd_and_without_neighbors(member: StoppedMember) -> None:
    requests = encode([*puts(range(3)), create(b"/large", LARGE)])
    member.apply(requests)
    member.log(requests, purged=3)
    member.overwrite_page_in(LARGE, b"\0")

    state = member.build_state(replayer=CountingReplayer())

    assert values_of(state)[b"/large"] == LARGE
    assert not state.replay.is_database_alone


def test_value_with_two_possible_originals_is_named(member: StoppedMember) -> None:
    rival = LARGE[:4096] + b"x" + LARGE[4097:]  # This byte is in the first page that lies entirely inside the value.
    requests = encode([*puts(range(3)), create(b"/large", LARGE), create(b"/large", rival)])
    member.apply(requests)
    member.log(requests, purged=3)
    member.overwrite_page_in(LARGE, b"\0")

    replay = member.build_state().replay

    assert (replay.is_database_alone, replay.damage) == (True, "")
    assert " /large (revision 5)" in replay.doubts[0]


DOCUMENT = LARGE[:1999] + b"1"
SPARSE = LARGE[:600] + bytes(3000) + LARGE[-600:]
FILLED = LARGE[:600] + bytes(511) + b"x" * 1978 + bytes(511) + LARGE[-600:]
"""Differs from SPARSE only in sectors that are entirely zero there, at any offset in the file."""
CONFIG = [put(b"/config", b"old"), put(b"/config", b"new")]
NEXT_DOCUMENT = DOCUMENT[:-1] + b"2"
FAILED_SIMILAR_WRITES = {
    "other contents": (SPARSE, [create(b"/value", LARGE[1000 : 1000 + len(SPARSE)])]),
    "after a later write": (SPARSE, [*puts(range(3)), *[create(b"/value", FILLED)] * 3]),
    "repeated creation": (DOCUMENT, [create(b"/config", b"new"), *[create(b"/value", NEXT_DOCUMENT)] * 3]),
    "active alarm": (DOCUMENT, [alarm(is_raised=True), CONFIG[1], *[put(b"/value", NEXT_DOCUMENT)] * 3]),
    "disarmed alarm": (
        DOCUMENT,
        [alarm(is_raised=True), CONFIG[1], *[put(b"/value", NEXT_DOCUMENT)] * 3, alarm(is_raised=False)],
    ),
}


@pytest.mark.parametrize("name", FAILED_SIMILAR_WRITES)
def test_failed_write_does_not_replace_a_value_that_predates_the_wal(member: StoppedMember, name: str) -> None:
    value, logged = FAILED_SIMILAR_WRITES[name]
    requests = encode([*CONFIG, put(b"/value", value), *logged])
    member.apply(requests)
    member.log(requests, purged=3)

    state = member.build_state()

    assert values_of(state)[b"/value"] == value
    assert (state.replay.damage, state.replay.wal.problem, state.replay.warnings) == ("", "", ())


def test_denied_write_does_not_replace_a_value_that_predates_the_wal(member: StoppedMember) -> None:
    old = [*encode([*CONFIG, put(b"/value", DOCUMENT)]), *enable_authentication()]
    requests = [*old, *encode([CONFIG[1], *[put(b"/value", NEXT_DOCUMENT)] * 3], user=b"sensor")]
    member.apply(requests)
    member.log(requests, purged=len(old))

    state = member.build_state()

    assert (values_of(state)[b"/value"], state.replay.damage) == (DOCUMENT, "")


def test_zeros_that_a_client_may_have_written_are_kept_and_named(member: StoppedMember) -> None:
    requests = encode([*puts(range(3)), put(b"/value", SPARSE), create(b"/value", FILLED)])
    member.apply(requests)
    member.log(requests, purged=4)

    state = member.build_state()

    assert (values_of(state)[b"/value"], state.replay.damage) == (SPARSE, "")
    assert " /value (revision 5)" in state.replay.doubts[0]


def test_unattended_restore_rejects_a_data_directory_that_may_be_damaged(member: StoppedMember, tmp_path: Path) -> None:
    requests = encode([*puts(range(3)), put(b"/value", SPARSE), create(b"/value", FILLED)])
    member.apply(requests)
    member.log(requests, purged=4)
    files = {"snap/db": bytes(member.database)} | {f"wal/{name}": content for name, content in member.wal.items()}
    for name, content in files.items():
        path = tmp_path / "copy/member" / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(content)

    result = CommandLine(tmp_path, {"HOME": str(tmp_path)})("restore", str(tmp_path / "copy"), "--yes")

    assert result.status == 69
    assert "/value (revision 5)" in result.err
    assert "etcd-dr snapshot download" in result.err


def test_flipped_bit_in_a_key_is_recovered(member: StoppedMember) -> None:
    requests = encode(puts(range(10)))
    member.apply(requests)
    member.log(requests)
    member.database = member.database.replace(b"/app/4", b"/aqp/4")

    assert b"/app/4" in values_of(member.build_state())


@pytest.mark.suite("integration")
@pytest.mark.parametrize("purged", [0, 2])
def test_database_that_lacks_its_last_writes_is_not_continued(member: StoppedMember, purged: int) -> None:
    requests = encode(creations(range(12)))
    member.apply(requests[:7], index=10)
    member.log(requests, purged=purged)

    state = member.build_state()

    assert state.replay.damage
    assert state.path is None if purged else len(values_of(state)) == 12


@pytest.mark.parametrize("purged", [0, 2])
def test_key_that_a_compaction_does_not_explain_is_recovered_or_named(member: StoppedMember, purged: int) -> None:
    database = EtcdDatabase(restored_at=0)
    for number in range(10):
        database.put(b"/app/%d" % number, b"value %d" % number)
    database.compact(11)
    del database.records[5]
    member.database = bytearray(database.to_bytes())
    member.log(encode([*puts(range(10)), compact(11)]), purged=purged)

    state = member.build_state()

    assert "/app/5" in state.replay.doubts[0] if purged else b"/app/5" in values_of(state)


@pytest.mark.parametrize("purged", [0, 3], ids=["another cluster", "earlier restore"])
@pytest.mark.parametrize("ending", [[], [delete(b"/app/0")]], ids=["put", "deletion"])
def test_wal_of_another_history_is_not_applied(member: StoppedMember, purged: int, ending: list[Request]) -> None:
    member.apply(encode([*creations(range(8)), *ending]))
    member.log(encode([*creations(range(3)), *creations(range(12), prefix=b"/other")]), purged=purged)

    state = member.build_state()

    assert (state.replay.is_database_alone, state.replay.damage) == (True, "")
    assert state.replay.wal.problem
    assert len(values_of(state)) == 8 - len(ending)


def test_data_that_predates_a_complete_wal_is_kept(member: StoppedMember) -> None:
    """A database that was copied into a new data directory has keys that no replay from the start can create."""
    requests = encode(puts(range(10)))
    member.apply([*encode(creations(range(3), prefix=b"/copied")), *requests], index=10)
    member.log(requests)

    state = member.build_state()

    assert (state.replay.is_database_alone, state.replay.damage, state.replay.warnings) == (True, "", ())


@pytest.mark.suite("integration")
def test_previous_transaction_replaces_a_last_one_with_old_contents(
    member: StoppedMember, fresh_cluster: Callable[..., LocalCluster]
) -> None:
    cluster = fresh_cluster(size=1, flags=("--backend-batch-limit=1",))
    with cluster.gateway() as etcd:
        etcd.put(b"/first", b"purged")
        etcd.put(b"/second", b"kept")
        etcd.put(b"/last", b"the real value")
    cluster.kill()
    data_dir = cluster.members[0].data_dir
    member.database = bytearray(
        (data_dir / "member/snap/db").read_bytes().replace(b"the real value", b"older contents")
    )
    member.wal = {path.name: path.read_bytes().replace(b"purged", b"damage") for path in data_dir.glob("*/wal/*.wal")}

    state = member.build_state()

    assert state.replay.base is BaseState.PREVIOUS_TRANSACTION
    assert values_of(state)[b"/last"] == b"the real value"


def test_previous_transaction_is_checked_too(member: StoppedMember, fresh_cluster: Callable[..., LocalCluster]) -> None:
    cluster = fresh_cluster(size=1, flags=("--backend-batch-limit=1",))
    with cluster.gateway() as etcd:
        etcd.put(b"/large", LARGE)
        for number in range(20):
            etcd.put(b"/app/%d" % number, b"x" * 500)
    cluster.kill()
    data_dir = cluster.members[0].data_dir
    content = (data_dir / "member/snap/db").read_bytes()
    root = read_metas(memoryview(content))[0].root * PAGE_BYTES
    member.database = bytearray(content[:root] + bytes(PAGE_BYTES) + content[root + PAGE_BYTES :])
    while LARGE in member.database:  # Free pages can have further copies.
        member.overwrite_page_in(LARGE, b"\0")
    member.wal = {path.name: path.read_bytes() for path in data_dir.glob("*/wal/*.wal")}

    values = values_of(member.build_state())

    assert (values[b"/large"], len(values)) == (LARGE, 21)


def enable_authentication() -> list[bytes]:
    """Return the requests that let the user `sensor` write keys under /readings/, but not read them."""
    permission = varint_field(1, 1) + bytes_field(2, b"/readings/") + bytes_field(3, b"/readings0")
    requests: list[Request] = []
    for name in (b"root", b"sensor"):
        requests.append((1100, bytes_field(1, name) + bytes_field(3, varint_field(1, 1))))
        requests.append((1200, bytes_field(1, name)))
        requests.append((1104, bytes_field(1, name) + bytes_field(2, name)))
    return encode([*requests, (1203, bytes_field(1, b"sensor") + bytes_field(2, permission)), (1000, b"")])


def test_denied_writes_raise_no_alarm(member: StoppedMember) -> None:
    writes = [put(b"/readings/1", b"1"), put(b"/denied", b"1"), create(b"/denied", b"2")]
    requests = [*enable_authentication(), *encode(writes, user=b"sensor") * 2]
    member.apply(requests[:-3])
    member.log(requests)

    state = member.build_state()

    assert list(values_of(state)) == [b"/readings/1"]
    assert (state.replay.damage, state.replay.warnings) == ("", ())


@pytest.mark.suite("upgrades")
class TestPatchVersions:
    """etcd 3.5.30 requires read permission for a put with `prev_kv` in a transaction, and 3.5.16 does not."""

    LENIENT = "3.5.16"
    STRICT = "3.5.30"

    def replayer(self, *versions: str) -> CountingReplayer:
        installed = {binaries.version: binaries.etcd.parent for binaries in find_etcd_binaries(os.environ)}
        if not installed.keys() >= set(versions):
            skip_for_missing_program(f"etcd {' and '.join(versions)} must be installed")
        return CountingReplayer(*(installed[version] for version in versions))

    def member(self, directory: Path, version: str, *, applied: int) -> StoppedMember:
        writes = (put(b"/readings/%d" % number, b"1") for number in range(3))
        transactions = [txn([], [(kind, content + varint_field(4, 1))]) for kind, content in writes]
        requests = [*encode(puts(range(1))), *enable_authentication(), *encode(transactions, user=b"sensor")]
        member = StoppedMember(directory, self.replayer(version))
        member.apply(requests[: len(requests) - len(transactions) + applied])
        member.log(requests)
        return member

    def test_version_of_the_member_is_preferred(self, tmp_path: Path) -> None:
        member = self.member(tmp_path, self.LENIENT, applied=0)

        state = member.build_state(version=self.LENIENT, replayer=self.replayer(self.LENIENT, self.STRICT))

        assert (len(values_of(state)), state.replay.warnings) == (4, ())

    @pytest.mark.parametrize("version", ["", LENIENT])
    def test_writes_that_another_version_denies_count_as_lost(self, tmp_path: Path, version: str) -> None:
        member = self.member(tmp_path, self.LENIENT, applied=0)

        replay = member.build_state(version=version, replayer=self.replayer(self.STRICT)).replay

        assert replay.uncertain_writes == 3
        assert "lack up to 3 writes" in replay.version_risk

    def test_writes_that_the_member_may_have_denied_are_reported(self, tmp_path: Path) -> None:
        member = self.member(tmp_path, self.STRICT, applied=0)

        replay = member.build_state(version=self.STRICT, replayer=self.replayer(self.LENIENT)).replay

        assert replay.uncertain_writes == 0
        assert "include up to 3 writes" in replay.version_risk

    def test_another_version_never_disproves_the_database(self, tmp_path: Path) -> None:
        member = self.member(tmp_path, self.STRICT, applied=3)

        state = member.build_state(replayer=self.replayer(self.LENIENT))

        assert (len(values_of(state)), state.replay.damage, state.replay.warnings) == (1, "", ())
