"""The table of database usage by key prefix: row names, exact counts, and the copy in the manifest."""

from __future__ import annotations

import random
from pathlib import Path

import pytest

from builders.environment import FakeEnvironment
from etcd_dr.boltdb import examine
from etcd_dr.domain.records import canonical_json
from etcd_dr.domain.snapshots.limits import SnapshotLimits
from etcd_dr.domain.usage import MAX_USAGE_ROWS, StoredUsage, Usage
from fakes.bolt_file import BoltFile, Shape
from fakes.codec import FakeEncoder
from fakes.etcd_history import EtcdHistory


def measure_and_check_usage(history: EtcdHistory, shape: Shape, *, with_hash_kv: bool = False) -> Usage:
    """Return the usage of the database, after checking every row against an independent count."""
    status = examine(
        BoltFile(history.buckets(), shape).snapshot_bytes(), with_usage=True, with_hash_kv=with_hash_kv
    ).status
    live_records = history.live_records()
    for table in (status.usage.table, status.usage.without_names().table):
        actual = {row.prefix: [row.keys, row.bytes, row.old_revisions, row.old_bytes] for row in table.rows}
        expected = {prefix: [0, 0, 0, 0] for prefix in actual}
        for record in history.records:
            text = record.key.decode(errors="backslashreplace")
            counts = expected[max(filter(text.startswith, actual), key=len)]
            column = 0 if live_records.get(record.key) is record else 2
            counts[column] += 1
            counts[column + 1] += len(record.revision_key + record.stored)
        assert actual == expected
        assert table.total.keys == status.live_key_count
        assert len(table.rows) <= MAX_USAGE_ROWS
    if with_hash_kv:
        assert status.hash_kv.hash == history.hash_kv(history.revision, history.compact_revision)
    return status.usage


@pytest.mark.parametrize(
    ("keys", "names"),
    [
        pytest.param(
            ["/registry/minions/a", "/registry/services/specs/shop/a", "/registry/cert-manager.io/issuers/shop/a"],
            {("nodes", "(all)"), ("services", "shop"), ("issuers.cert-manager.io", "shop")},
            id="resources use their kubectl names",
        ),
        pytest.param(
            ["/registry/pods/shop/a", "/registry/masterleases/a", "/registry/health", "compact_rev_key"],
            {("pods", "shop"), ("/registry/masterleases/", ""), ("/registry/ (other)", ""), ("(other)", "")},
            id="other keys use their prefix",
        ),
        pytest.param(
            ["/registry/pods/shop/a", "/k/a/pods/shop/a", "/k/a/namespaces/shop", "/k/a/ranges/ips"],
            {("/registry: pods", "shop"), ("/k/a: pods", "shop"), ("/k/a: namespaces", "(all)"), ("/k/a/ranges/", "")},
            id="Kubernetes clusters that share an etcd have separate rows",
        ),
        pytest.param(
            ["/apisix/services/1", "/apisix/secrets/vault/1", "by-dev/meta/root-coord/1"],
            {("/apisix/services/",), ("/apisix/secrets/vault/",), ("by-dev/meta/root-coord/",)},
            id="APISIX services are not Kubernetes services",
        ),
        pytest.param(["a", "/b", "/", "c0"], {("(all)",)}, id="keys without a prefix"),
        pytest.param([], set(), id="no keys"),
    ],
)
def test_row_names(keys: list[str], names: set[tuple[str, ...]]) -> None:
    history = EtcdHistory()
    history.transact([(key.encode(), b"value") for key in keys])

    table = measure_and_check_usage(history, Shape()).table

    assert set(map(table.names, table.rows)) == names


@pytest.mark.parametrize("shape", [Shape(), Shape(1024, 3, 4, shallow_first_leaf=True)], ids=["even", "uneven"])
def test_counts_are_exact_for_arbitrary_keys(shape: Shape) -> None:
    """The bytes after a key in its record (0x10, 0x02) must not be matched as part of a longer prefix."""
    rng = random.Random(9)
    history = EtcdHistory()
    history.transact([(b"/a", b"/"), (b"/a\x10\x02\x18\x02 \x01*\x01/b", bytes(9000))])
    fragments = [b"/", b"/", b"a/", b"a0", b"\xff/", b"\0", b"\n/", b"/registry/pods/", b"long" * 30]
    for _ in range(600):
        key = b"".join(rng.choices(fragments, k=rng.randint(1, 4) ** 2))
        history.transact([(key, rng.choice([None, b"", bytes(300)]))])

    measure_and_check_usage(history, shape)
    history.compact(300, max_removals=20)
    measure_and_check_usage(history, shape, with_hash_kv=True)


def test_finds_a_few_large_values_among_many_namespaces() -> None:
    """The database has more leaf pages and records than the sample covers."""
    history = EtcdHistory()
    history.transact([(b"/registry/pods/team-%d/a" % number, b"") for number in range(6600)])
    for _ in range(3):
        history.put(b"/registry/secrets/helm/release", bytes(200_000))

    table = measure_and_check_usage(history, Shape(1024, 3, 30)).table

    assert [(*table.names(row), row.keys, row.old_revisions) for row in table.rows] == [
        ("secrets", "helm", 1, 2),
        ("pods", "(all)", 6600, 0),
    ]


@pytest.mark.parametrize(
    ("recipients", "names_in_clear", "prefixes"),
    [
        pytest.param(("age1key",), False, ["/registry/pods/", ""], id="encrypted snapshot omits names"),
        pytest.param(
            ("age1key",),
            True,
            ["/registry/pods/default/", "/customers/acme/"],
            id="encrypted snapshot includes names on request",
        ),
        pytest.param(
            (), False, ["/registry/pods/default/", "/customers/acme/"], id="unencrypted snapshot includes names"
        ),
    ],
)
def test_manifest_reveals_key_names_only_if_allowed(
    tmp_path: Path, recipients: tuple[str, ...], names_in_clear: bool, prefixes: list[str]
) -> None:
    env = FakeEnvironment(tmp_path, keys=20)
    env.database.put(b"/customers/acme/a", bytes(100))
    env.encoder = FakeEncoder(recipients=recipients)
    env.limits = SnapshotLimits(names_in_clear=names_in_clear)

    outcome = env.take_snapshot()

    manifest = env.catalog.newest.manifest
    assert [row.prefix for row in manifest.usage.table.rows] == prefixes
    assert (b"acme" in canonical_json(manifest)) is manifest.usage.has_names
    assert outcome.usage.rows[0].namespace == "default"


@pytest.mark.parametrize("stored", [("1 2 3 /a/",), ("-1 2 3 4 /a/",), ("1 2 3 4 /a/",) * 17])
def test_ignores_invalid_stored_rows(stored: tuple[str, ...]) -> None:
    assert StoredUsage(rows=stored).table is None
