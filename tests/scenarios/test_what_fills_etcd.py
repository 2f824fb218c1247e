"""The table of what fills a database: its rows, that its figures are exact, and what a manifest may say of it."""

from __future__ import annotations

import random
from pathlib import Path

import pytest

from etcd_dr.boltdb import examine
from etcd_dr.domain.records import canonical_json
from etcd_dr.domain.usage import MAX_USAGE_ROWS, StoredUsage, Usage
from fakes.bolt_file import BoltFile, Shape
from fakes.codec import FakeEncoder
from fakes.etcd_history import EtcdHistory
from scenarios.snapshot_world import SnapshotWorld


def counted(history: EtcdHistory, shape: Shape, *, with_hash_kv: bool = False) -> Usage:
    """Count, and compare each row with the records that it stands for."""
    status = examine(BoltFile(history.buckets(), shape).sealed(), with_usage=True, with_hash_kv=with_hash_kv).status
    living = history.living()
    for table in (status.usage.table, status.usage.without_names().table):
        found = {row.prefix: [row.keys, row.bytes, row.old_revisions, row.old_bytes] for row in table.rows}
        expected = {prefix: [0, 0, 0, 0] for prefix in found}
        for record in history.records:
            text = record.key.decode(errors="backslashreplace")
            figures = expected[max(filter(text.startswith, found), key=len)]
            column = 0 if living.get(record.key) is record else 2
            figures[column] += 1
            figures[column + 1] += len(record.revision_key + record.stored)
        assert found == expected
        assert table.total.keys == status.live_key_count
        assert len(table.rows) <= MAX_USAGE_ROWS
    if with_hash_kv:
        assert status.hash_kv.hash == history.hash_kv(history.revision, history.compact_revision)
    return status.usage


@pytest.mark.parametrize(
    ("keys", "names"),
    [
        pytest.param(
            "/registry/minions/a /registry/services/specs/shop/a /registry/cert-manager.io/issuers/shop/a",
            {("nodes", "(all)"), ("services", "shop"), ("issuers.cert-manager.io", "shop")},
            id="kinds are called as kubectl calls them",
        ),
        pytest.param(
            "/registry/pods/shop/a /registry/masterleases/a /registry/health compact_rev_key",
            {("pods", "shop"), ("/registry/masterleases/", ""), ("/registry/ (other)", ""), ("(other)", "")},
            id="what is no kind keeps its prefix",
        ),
        pytest.param(
            "/registry/pods/shop/a /k/a/pods/shop/a /k/a/namespaces/shop /k/a/ranges/ips",
            {("/registry: pods", "shop"), ("/k/a: pods", "shop"), ("/k/a: namespaces", "(all)"), ("/k/a/ranges/", "")},
            id="clusters that share an etcd are told apart",
        ),
        pytest.param(
            "/apisix/services/1 /apisix/secrets/vault/1 by-dev/meta/root-coord/1",
            {("/apisix/services/",), ("/apisix/secrets/vault/",), ("by-dev/meta/root-coord/",)},
            id="services of APISIX are not those of Kubernetes",
        ),
        pytest.param("a /b / c0", {("(all)",)}, id="keys without a folder"),
        pytest.param("", set(), id="no keys"),
    ],
)
def test_rows_are_named(keys: str, names: set[tuple[str, ...]]) -> None:
    history = EtcdHistory()
    history.transact([(key.encode(), b"value") for key in keys.split()])

    table = counted(history, Shape()).table

    assert set(map(table.names, table.rows)) == names


@pytest.mark.parametrize("shape", [Shape(), Shape(1024, 3, 4, uneven=True)], ids=["even", "uneven"])
def test_figures_are_exact_whatever_the_keys(shape: Shape) -> None:
    """What follows a key in its record (0x10, 0x02) may go on like a prefix."""
    chance, history = random.Random(9), EtcdHistory()
    history.transact([(b"/a", b"/"), (b"/a\x10\x02\x18\x02 \x01*\x01/b", bytes(9000))])
    words = [b"/", b"/", b"a/", b"a0", b"\xff/", b"\0", b"\n/", b"/registry/pods/", b"long" * 30]
    for _ in range(600):
        key = b"".join(chance.choices(words, k=chance.randint(1, 4) ** 2))
        history.transact([(key, chance.choice([None, b"", bytes(300)]))])

    counted(history, shape)
    history.compact(300, removes=20)
    counted(history, shape, with_hash_kv=True)


def test_few_large_values_are_found_among_many_namespaces() -> None:
    """There are more leaves and records than the sample takes."""
    history = EtcdHistory()
    history.transact([(b"/registry/pods/team-%d/a" % number, b"") for number in range(6600)])
    for _ in range(3):
        history.put(b"/registry/secrets/helm/release", bytes(200_000))

    table = counted(history, Shape(1024, 3, 30)).table

    assert [(*table.names(row), row.keys, row.old_revisions) for row in table.rows] == [
        ("secrets", "helm", 1, 2),
        ("pods", "(all)", 6600, 0),
    ]


@pytest.mark.parametrize(
    ("recipients", "names_in_clear", "prefixes"),
    [
        pytest.param(("age1key",), False, ["/registry/pods/", ""], id="encrypted data keep their names"),
        pytest.param(
            ("age1key",), True, ["/registry/pods/default/", "/customers/acme/"], id="unless they are asked for"
        ),
        pytest.param((), False, ["/registry/pods/default/", "/customers/acme/"], id="data in clear have them anyway"),
    ],
)
def test_manifest(tmp_path: Path, recipients: tuple[str, ...], names_in_clear: bool, prefixes: list[str]) -> None:
    world = SnapshotWorld(tmp_path, keys=20)
    world.database.put(b"/customers/acme/a", bytes(100))
    world.encoder = FakeEncoder(recipients=recipients)
    world.limit(names_in_clear=names_in_clear)

    outcome = world.take()

    manifest = world.catalog.newest.manifest
    assert [row.prefix for row in manifest.usage.table.rows] == prefixes
    assert (b"acme" in canonical_json(manifest)) is manifest.usage.has_names
    assert outcome.usage.rows[0].namespace == "default"


@pytest.mark.parametrize("stored", [("1 2 3 /a/",), ("-1 2 3 4 /a/",), ("1 2 3 4 /a/",) * 17])
def test_rows_that_are_not_ours_are_no_table(stored: tuple[str, ...]) -> None:
    assert StoredUsage(rows=stored).table is None
