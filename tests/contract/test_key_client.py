"""The `KeyClient` contract, for the fake and for real etcd."""

from __future__ import annotations

import uuid
from collections.abc import Callable, Iterator

import pytest

from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.keys.plan import ConditionalWrite
from etcd_dr.domain.keys.ranges import KeyRange
from etcd_dr.errors import RevisionUnavailable, TransactionTooLarge
from etcd_dr.ports.keys import KeyClient
from fakes.key_client import FakeKeyClient
from real.key_clients import create_keys, numbered_keys, open_client
from real.peers.local_cluster import EtcdGateway, LocalCluster

MEMBERS = 1
LEASE_ID = 7
Compact = Callable[[int], object]
PutLeased = Callable[[bytes], int]


@pytest.fixture
def prefix() -> bytes:
    return f"/{uuid.uuid4().hex}/".encode()


class KeyClientContract:
    def test_reads_only_the_range_in_key_order(self, client: KeyClient, prefix: bytes) -> None:
        keys = [prefix, prefix + b"\0", *numbered_keys(prefix, 200), prefix + b"\xff"]
        revision = create_keys(client, *reversed(keys), prefix[:-1], prefix[:-1] + b"0")

        status = client.status(KeyRange(prefix))

        assert (status.revision, status.key_count) == (revision, len(keys))
        assert [version.key for version in client.read_range(KeyRange(prefix))] == keys
        assert [version.key for version in client.read_range(KeyRange(prefix, is_single_key=True))] == [prefix]
        assert {version.key for version in client.read_range(KeyRange(b""), keys_only=True)} > set(keys)

    def test_reads_values_and_leases_at_a_revision(
        self, client: KeyClient, prefix: bytes, put_leased: PutLeased
    ) -> None:
        created = create_keys(client, prefix)
        leased = put_leased(prefix)

        [past] = client.read_range(KeyRange(prefix), revision=created)
        [current] = client.read_range(KeyRange(prefix), keys_only=True)

        assert past == KeyVersion(prefix, created, b"value", created, 1)
        assert current == KeyVersion(prefix, leased, b"", created, 2, LEASE_ID)

    def test_one_failed_condition_prevents_all_writes(self, client: KeyClient, prefix: bytes) -> None:
        revision = create_keys(client, prefix)
        valid = ConditionalWrite(prefix + b"new", b"", 0)

        assert client.commit([valid, ConditionalWrite(prefix, b"changed", 0)]) is None
        assert client.commit([valid, ConditionalWrite(prefix, None, revision - 1)]) is None
        assert client.commit([valid, ConditionalWrite(prefix + b"missing", b"", revision)]) is None
        assert client.status(KeyRange(prefix)).revision == revision

    @pytest.mark.parametrize(
        ("count", "value_bytes", "limit"), [(129, 0, "operations"), (1, 1_600_000, "bytes"), (3, 1_000_000, "bytes")]
    )
    def test_reports_the_exceeded_limit(
        self, client: KeyClient, prefix: bytes, count: int, value_bytes: int, limit: str
    ) -> None:
        with pytest.raises(TransactionTooLarge) as raised:
            create_keys(client, *numbered_keys(prefix, count), value=bytes(value_bytes), batch_size=count)

        assert raised.value.context["limit"] == limit

    def test_replays_only_the_requested_revisions(self, client: KeyClient, prefix: bytes) -> None:
        created = create_keys(client, prefix)
        emptied = client.commit([ConditionalWrite(prefix, b"", created)])
        deleted = client.commit([ConditionalWrite(prefix, None, emptied)])
        create_keys(client, prefix)

        changes = list(client.read_changes(KeyRange(prefix), after=created, until=deleted))

        assert changes == [KeyVersion(prefix, emptied, b"", created, 2), KeyVersion(prefix, deleted, None)]

    @pytest.mark.parametrize("key_count", [0, 1, 1100])
    def test_a_quiet_range_has_no_changes(self, client: KeyClient, prefix: bytes, key_count: int) -> None:
        after = create_keys(client, b"/before" + prefix, *numbered_keys(prefix, key_count))
        until = create_keys(client, *numbered_keys(b"/after" + prefix, 3), batch_size=1)

        assert list(client.read_changes(KeyRange(prefix), after=after, until=until)) == []

    def test_replays_histories_around_the_batch_size_of_etcd(self, client: KeyClient, prefix: bytes) -> None:
        keys = numbered_keys(prefix, 1001)
        last = create_keys(client, *keys, batch_size=1)
        until = create_keys(client, b"/other" + prefix)

        for count in (999, 1000, 1001):
            changes = client.read_changes(KeyRange(prefix), after=last - count, until=until)
            assert [change.key for change in changes] == keys[-count:]

    def test_reads_more_data_than_fits_in_one_response(self, client: KeyClient, prefix: bytes) -> None:
        after = client.status(KeyRange(prefix)).revision
        keys = numbered_keys(prefix, 22)
        created = create_keys(client, *keys[:10], value=b"")
        deleted = client.commit([ConditionalWrite(keys[0], None, created)])
        create_keys(client, *keys[10:], value=bytes(1_500_000), batch_size=1)
        until = create_keys(client, b"/other" + prefix)

        versions = list(client.read_range(KeyRange(prefix)))
        changes = list(client.read_changes(KeyRange(prefix), after=after, until=until))

        assert [len(version.value) for version in versions] == [0] * 9 + [1_500_000] * 12
        assert [change.key for change in changes] == [*keys[:10], keys[0], *keys[10:]]
        assert changes[10] == KeyVersion(keys[0], deleted, None)

    def test_history_starts_at_the_compaction(self, client: KeyClient, prefix: bytes, compact: Compact) -> None:
        key_range = KeyRange(prefix)
        compacted = create_keys(client, prefix + b"a")
        until = create_keys(client, prefix + b"b")

        compact(compacted)

        assert client.compact_revision(key_range) == compacted
        assert [change.revision for change in client.read_changes(key_range, after=compacted, until=until)] == [until]
        with pytest.raises(RevisionUnavailable, match="compacted"):
            next(client.read_changes(key_range, after=compacted - 1, until=until))
        with pytest.raises(RevisionUnavailable, match="compacted"):
            next(client.read_range(key_range, revision=compacted - 1))

    def test_reports_a_compaction_during_a_replay(self, client: KeyClient, prefix: bytes, compact: Compact) -> None:
        until = create_keys(client, prefix)
        changes = client.read_changes(KeyRange(prefix), after=until - 1, until=until)
        next(changes)

        compact(until)

        assert client.compact_revision(KeyRange(prefix)) == until
        with pytest.raises(RevisionUnavailable, match="compacted"):
            list(changes)

    def test_rejects_a_future_revision(self, client: KeyClient, prefix: bytes) -> None:
        revision = create_keys(client, prefix)

        with pytest.raises(RevisionUnavailable, match="future"):
            next(client.read_range(KeyRange(prefix), revision=revision + 1))
        with pytest.raises(RevisionUnavailable, match="future"):
            next(client.read_changes(KeyRange(prefix), after=revision, until=revision + 1))


class TestFakeKeyClient(KeyClientContract):
    @pytest.fixture
    def client(self) -> FakeKeyClient:
        return FakeKeyClient()

    @pytest.fixture
    def compact(self, client: FakeKeyClient) -> Compact:
        return client.compact

    @pytest.fixture
    def put_leased(self, client: FakeKeyClient) -> PutLeased:
        return lambda key: client.put(key, b"leased", lease=LEASE_ID)


@pytest.mark.suite("integration")
@pytest.mark.every_etcd
class TestGrpcKeyClient(KeyClientContract):
    @pytest.fixture
    def client(self, shared_cluster: LocalCluster) -> Iterator[KeyClient]:
        with open_client(shared_cluster.endpoints, shared_cluster.client_tls) as client:
            yield client

    @pytest.fixture
    def gateway(self, shared_cluster: LocalCluster) -> Iterator[EtcdGateway]:
        with shared_cluster.members[0].gateway(timeout_seconds=60) as gateway:
            yield gateway

    @pytest.fixture
    def compact(self, gateway: EtcdGateway) -> Compact:
        return lambda revision: gateway.call("/v3/kv/compaction", {"revision": revision})

    @pytest.fixture
    def put_leased(self, gateway: EtcdGateway) -> PutLeased:
        gateway.call("/v3/lease/grant", {"ID": LEASE_ID, "TTL": 3600})
        return lambda key: gateway.put(key, b"leased", lease=LEASE_ID)
