"""Parsing the names of external backup files, and detecting their format from their contents."""

from __future__ import annotations

import bz2
import gzip
import lzma
import struct
import zlib

import pyrage
import pytest
import zstandard
from hypothesis import example, given
from hypothesis import strategies as st

from etcd_dr.domain.backup_names import (
    normalize_file_name,
    parse_backup_name,
    partial_date_in_name,
    time_in_folders,
    time_in_name,
)
from etcd_dr.domain.external_backups.file_kind import HEAD_BYTES, TAIL_BYTES, FileFormat, FileKind, detect_file_kind
from fakes.backup_files import zip_archive
from fakes.catalog import utc_time

ISO = "2023-08-20T10:00:00Z"
UNIX = 1692525600
GARDENER = f"Full-00000000-00030009-{UNIX}"
NAMES_BY_PLATFORM = {
    "k3s": [f"etcd-snapshot-a.example.com-{UNIX}.zip", f"on-demand-node1-{UNIX}", f"etcd-snapshot-cp1-{UNIX} (1).zip"],
    "openshift": ["snapshot_2023-08-20_100000.db", "snapshot_2023-08-20_100000.db.gz"],
    "etcd-backup-restore": [f"{GARDENER}.zlib", f"{GARDENER}.gz.final", f"Full-00000000-12345678901-{UNIX}"],
    "talos": [f"a-b-{ISO}.snap.zst.age", "c-2023-08-20T12:00:00+02:00.snap", "c-2023-08-20T10%3A00%3A00Z.snap.age"],
    "rke": [f"{ISO}_etcd", "2023-08-20T10_00_00Z_etcd (1).zip"],
    "kops": [f"backups/etcd/main/{ISO}-001038/etcd.backup.gz", f"s3://bucket/main/{ISO}-001038/etcd.backup.gz"],
    "etcd": [f"my-backup-{UNIX}.db"],
}


@pytest.mark.parametrize("platform", NAMES_BY_PLATFORM)
def test_time_and_platform_are_read_from_the_names_of_known_tools(platform: str) -> None:
    for facts in map(parse_backup_name, NAMES_BY_PLATFORM[platform]):
        assert facts.platform == platform
        assert facts.taken_at == utc_time("2023-08-20 10:00")
        assert facts.unusable_reason == ""


def test_extracts_the_node_revision_and_warnings_from_a_name() -> None:
    assert parse_backup_name(f"etcd-snapshot-ip-10-0-0-7-{UNIX}").node == "ip-10-0-0-7"
    assert parse_backup_name(f"{GARDENER}.gz").last_revision == 30_009
    assert "UTC" in parse_backup_name("snapshot_2023-08-20_100000.db").assumption
    for name in ("snapshot_2023-08-20_100000__POSSIBLY_DIRTY__.db", "a.db.part", f"etcd-snapshot-node-{UNIX}.part"):
        assert parse_backup_name(name).warning, name
        assert parse_backup_name(name).unusable_reason == "", name


def test_time_in_the_file_name_overrides_the_directory_name() -> None:
    """The date in a directory name may be unrelated to the backup."""
    in_folder = parse_backup_name("/backups/2023-08-20/etcd.db")
    in_name = parse_backup_name("/2020-01-01/2023-08-20_100000.db")

    assert (in_folder.taken_at, in_folder.is_approximate) == (utc_time("2023-08-20"), True)
    assert "directory name" in in_folder.assumption
    assert (in_name.taken_at, in_name.is_approximate) == (utc_time("2023-08-20 10:00"), False)


@pytest.mark.parametrize(
    "names",
    [
        pytest.param(
            [f"Incr-00030010-00030020-{UNIX}.gz", f"Chunk-00000000-00030009-{UNIX}"],
            id="Gardener deltas and chunks",
        ),
        pytest.param(
            ["0000000000000002-00000000000186a1.snap", "0000000000000000-0000000000000000.wal"],
            id="raft snapshots and WAL files",
        ),
        pytest.param(["static_kuberesources_2023-08-20_100000.tar.gz"], id="OpenShift static resources"),
    ],
)
def test_unusable_file_has_a_reason_and_advice(names: list[str]) -> None:
    assert all(facts.unusable_reason and facts.advice for facts in map(parse_backup_name, names))


@pytest.mark.parametrize(
    "names",
    [
        pytest.param(["c-m5k2v-rl-8tq7x_2020-10-15T15:35:35Z.zip", "2020-10-15T17:35:35+02:00_etcd"], id="with a zone"),
        pytest.param(
            ["2020-10-15T15%3A35%3A35Z_etcd", "2020-10-15T15\uf03a35\uf03a35Z_etcd"], id="colons that were escaped"
        ),
        pytest.param(
            ["2020-10-15T10_35_35-05_00_etcd", "2020-10-15T15-35-35Z (2).db", "etcd-2020-10-15t15-35-35z.db"],
            id="no colons",
        ),
        pytest.param(
            ["2020-10-15T15:35:35.123456Z.db", "backup-1602776135123.db", "backup1602776135123456789.db"],
            id="fractional seconds",
        ),
        pytest.param(["pre-upgrade-cp1-1602776135.zip"], id="Unix seconds"),
        pytest.param(
            ["etcd-Thu Oct 15 15:35:35 UTC 2020.db", "etcd-Thu Oct 15 03:35:35 PM UTC 2020.db"],
            id="output of the date command",
        ),
        pytest.param(["etcd-Do 15. Okt 17:35:35 CEST 2020.db", "15-10-2020_15-35-35_GMT.db"], id="the day first"),
        pytest.param(["2020-10-15T15:35:35Z_etcd-copied-2026-12-20T03:00:00Z.db"], id="the earlier of two"),
    ],
)
def test_parses_an_exact_time_in_any_common_format(names: list[str]) -> None:
    for parsed in map(time_in_name, names):
        assert (parsed.timestamp, parsed.assumption) == (utc_time("2020-10-15 15:35:35"), "")


def test_parses_the_unix_minutes_in_a_cronjob_pod_name() -> None:
    parsed = time_in_name("etcd-backup-26712935-x7k2p.db")

    assert (parsed.timestamp, parsed.assumption) == (utc_time("2020-10-15 15:35"), "")


@pytest.mark.parametrize(
    ("names", "is_date_only"),
    [
        pytest.param(["20240131-0300", "nightly-20240131030000"], False, id="digits only"),
        pytest.param(
            ["etcd-2024-01-31_030000.db", "etcd_2024.01.31-03h00.db", "etcd-2024-01-31_030000-0001.db"],
            False,
            id="year first",
        ),
        pytest.param(["etcd-31-01-2024_0300.db", "etcd-01.31.2024 03.00.db"], False, id="year last"),
        pytest.param(
            ["etcd 2024-01-31 at 03.00.00 - Copy.db", "etcd-2024-01-31 at 3.00.00 AM.db"], False, id="macOS format"
        ),
        pytest.param(
            ["etcd-20240131.db", "etcd-2024-1-31.db", "etcd-2024-01-31-99999.db"], True, id="a day, year first"
        ),
        pytest.param(
            ["etcd-31012024.db", "etcd-31.01.2024.db", "etcd_31Jan2024.db", "January-31-2024.db"],
            True,
            id="a day, year last",
        ),
        pytest.param(
            ["etcd-2024年1月31日.db", "etcd\u20132024\u201301\u201331.db"], True, id="date with Unicode separators"
        ),
    ],
)
def test_time_without_a_zone_is_assumed_to_be_utc(names: list[str], is_date_only: bool) -> None:
    for parsed in map(time_in_name, names):
        assert parsed.timestamp == utc_time("2024-01-31" if is_date_only else "2024-01-31 03:00")
        assert parsed.is_date_only is is_date_only
        assert "UTC" in parsed.assumption


@pytest.mark.parametrize(
    "names",
    [
        pytest.param(["", "db", "backup.db"], id="no number"),
        pytest.param(["03-04-2024.db", "240131.db", "2024-01.db"], id="ambiguous or incomplete"),
        pytest.param(["etcd-v3.5.16.db", "ip-10-0-0-7.db"], id="versions and addresses"),
        pytest.param(
            ["1999-12-31.db", "2012-01-01T00:00:00Z.db", "0000000001.db", "etcd-snapshot-node-0000000001"],
            id="before etcd existed",
        ),
        pytest.param(
            ["2024-13-31.db", "snapshot_2023-13-40_996099.db", "x-2023-99-20T10:00:00Z.snap"], id="no such day"
        ),
        pytest.param(
            ["9f2c20240131aabb.db", "20240131-1234-4abc-8def-1234567890ab.db", "202401310300001.db"], id="identifiers"
        ),
    ],
)
def test_does_not_mistake_other_numbers_for_a_time(names: list[str]) -> None:
    """A wrong guess would change the order of the backups."""
    assert [name for name in names if time_in_name(name) or parse_backup_name(name).taken_at] == []


@pytest.mark.parametrize(
    ("name", "matching_days", "other_day"),
    [
        ("etcd-04-05-2024.db", ["2024-05-04", "2024-04-05"], "2024-06-04"),
        ("etcd-240131.db", ["2024-01-31"], "2024-02-02"),
        ("etcd-31-01-24_0300.db", ["2024-01-31"], "2024-02-02"),
        ("etcd-2024-01.db", ["2024-01-17", "2024-02-01"], "2024-03-01"),
        ("etcd-2024.db", ["2024-07-01"], "2025-07-01"),
        ("etcd-2024W05.db", ["2024-07-01"], "2025-07-01"),
        ("backup2024-031.db", ["2024-07-01"], "2025-07-01"),
        ("etcd-January.db", ["2024-01-31"], "2025-03-31"),
        ("etcd-Jan31.db", ["2024-01-31", "2025-01-31"], "2025-03-31"),
        ("etcd-Wednesday.db", ["2024-01-31"], "2024-02-03"),
    ],
)
def test_partial_date_matches_only_compatible_days(name: str, matching_days: list[str], other_day: str) -> None:
    """This reveals a modification time that belongs to a later copy of the backup."""
    partial_date = partial_date_in_name(name)

    assert all(partial_date.matches(utc_time(day)) for day in matching_days)
    assert not partial_date.matches(utc_time(other_day))


def test_does_not_mistake_other_names_for_a_partial_date() -> None:
    """A script that uses the same name every night must not be required to specify a time."""
    for name in ("backup", "ip-10-12-16-20", "etcd-v20.10.17", "node-2379", "mon1", "sunrise", "may-be"):
        assert partial_date_in_name(f"{name}.db") is None, name


@pytest.mark.parametrize(
    ("path", "taken_at"),
    [
        pytest.param("backups/main/2019-08-27T16:44:23Z-001038", "2019-08-27 16:44:23", id="parent directory"),
        pytest.param("nightly-20240131030000/cp1", "2024-01-31 03:00", id="grandparent directory"),
        pytest.param(
            "kubeadm-backup-etcd-2024-01-31-03-00-00/etcd/member/snap",
            "2024-01-31 03:00",
            id="parent of a data directory",
        ),
        pytest.param("project-2024-01-31/etcd/backups", None, id="higher directories are ignored"),
        pytest.param("", None, id="no directory"),
        pytest.param("backups/2024/01/31", "2024-01-31", id="year, month and day directories"),
        pytest.param("backups/2024/01/31/03", "2024-01-31 03:00", id="hour directory"),
        pytest.param("backups/2024-01/31", "2024-01-31", id="combined year and month"),
        pytest.param("year=2024/month=01/day=31", "2024-01-31", id="named partitions"),
    ],
)
def test_parses_a_time_from_directory_names(path: str, taken_at: str | None) -> None:
    parsed = time_in_folders(path.split("/") if path else [])

    assert (parsed and parsed.timestamp) == (taken_at and utc_time(taken_at))


def test_removes_copy_markers_from_a_name() -> None:
    """Browsers, Windows, macOS and GNOME use different markers."""
    marked = [f"a{mark}.db" for mark in (" (1)", "(1)", " - Copy", " - Copy (2)", " copy 2", " (copy)")]

    assert set(map(normalize_file_name, [*marked, "Copy of a.db", "a.db (1)"])) == {"a.db"}


@given(st.sampled_from(["", "20", "Full-", "Incr-", "etcd-snapshot-"]), st.text("0123459T:.Z_ +%-/a²年\0", max_size=60))
def test_name_parsers_never_raise(prefix: str, rest: str) -> None:
    name = prefix + rest
    parse_backup_name(name)
    parse_backup_name(f"{name}.snap")
    time_in_name(name)
    time_in_folders([name, name])
    partial_date_in_name(name)


PAGE = 4096


def detect(body: bytes) -> FileKind:
    return detect_file_kind(head=body[:HEAD_BYTES], tail=body[-TAIL_BYTES:], size_bytes=len(body))


def meta_page(number: int, page_size: int = PAGE) -> bytes:
    header = struct.pack("<QHHI", number, 4, 0, 0)
    return (header + struct.pack("<IIII", 0xED0CDAED, 2, page_size, 0)).ljust(page_size, b"\1")


def database(pages: int = 6, page_size: int = PAGE) -> bytes:
    return meta_page(0, page_size) + meta_page(1, page_size) + b"\7" * page_size * (pages - 2)


@pytest.mark.parametrize("page_size", [512, 4096, 16_384, 65_536])
def test_checksum_trailer_distinguishes_a_snapshot_from_a_database(page_size: int) -> None:
    """As in etcd, the trailer is detected from the file size, for any page size."""
    assert detect(database(page_size=page_size)).format is FileFormat.DATABASE
    assert detect(database(page_size=page_size) + bytes(32)).format is FileFormat.SNAPSHOT


def test_detection_does_not_rely_only_on_the_first_meta_page() -> None:
    """The second meta page is sufficient. Also, zstd stores incompressible data verbatim from offset 16."""
    assert detect(bytes(PAGE) + database()[PAGE:] + bytes(32)).format is FileFormat.SNAPSHOT
    assert detect(b"\x28\xb5\x2f\xfd" + bytes(12) + meta_page(0)[16:]).format is FileFormat.ZSTD


@pytest.mark.parametrize("missing_bytes", [1, 31, 33, 100, 4000])
def test_detects_a_truncated_database(missing_bytes: int) -> None:
    kind = detect((database() + bytes(32))[:-missing_bytes])

    assert kind.format is FileFormat.TRUNCATED_DATABASE
    assert kind.is_database
    assert kind.advice


SKIPPABLE = struct.pack("<II", 0x184D2A50, 4) + b"skip"
KEY = pyrage.x25519.Identity.generate().to_public()
LAYERS = {
    FileFormat.ZSTD: [zstandard.compress(b"x" * 99), SKIPPABLE + zstandard.compress(b"x")],
    FileFormat.GZIP: [gzip.compress(b"x" * 99)],
    FileFormat.ZLIB: [zlib.compress(b"x" * 99, level) for level in (1, 6, 9)],
    FileFormat.XZ: [lzma.compress(b"x" * 99, preset=0)],
    FileFormat.BZIP2: [bz2.compress(b"x" * 99), bz2.compress(b"")],
    FileFormat.ZIP: [zip_archive({"db": b"x"})],
    FileFormat.AGE: [pyrage.encrypt(b"x", [KEY]), pyrage.encrypt(b"x", [KEY], armored=True)],
}


@pytest.mark.parametrize("layer", LAYERS)
def test_detects_compression_and_encryption_layers(layer: FileFormat) -> None:
    for kind in map(detect, LAYERS[layer]):
        assert kind.format is layer
        assert kind.is_layer
        assert not kind.is_database


@pytest.mark.parametrize(
    ("body", "description"),
    [
        (b"", "empty"),
        (bytes(9_000), "filled with zeros"),
        (b"10000\r\n" + database(), "HTTP chunk markers"),
        (b"H4sIAAAAAAAAA+3QMQ0AAAg", "base64"),
        (b"\x04\x22\x4d\x18" + b"abc" * 9, "lz4"),
        (b"\x1f\x9d\x90abc", "LZW"),
        (b"7z\xbc\xaf\x27\x1c\0\4abc", "7-Zip"),
        (b"-----BEGIN PGP MESSAGE-----\n\nhQIM", "OpenPGP"),
        (b"\x85\x02\x0c\x03\x12\x34", "OpenPGP"),
        (b"Salted__\1\2\3\4\5\6\7\x08", "openssl"),
        (b"SQLite format 3\0" + bytes(999), "SQLite"),
        (b"\x7fELF\2\1\1", "an executable"),
        (bytes.fromhex("0400000000000084 0804 1000 00000000"), "an etcd write-ahead log"),
        (bytes.fromhex("0800000000000000 0804 10 f1b2c3d40f"), "an etcd write-ahead log"),
        (bytes.fromhex("08 f1b2c3d40f 12 8003") + b'{"Root":', "a raft snapshot"),
        (b"<!DOCTYPE html>\n<html><body>503</body></html>", "a web page"),
        (b"\xef\xbb\xbf  <HTML>", "a web page"),
        (b'<?xml version="1.0" encoding="UTF-8"?>\n<Error><Code>AccessDenied</Code></Error>', "object store"),
        (b"<Error><Code>NoSuchKey</Code></Error>", "object store"),
        (b'<?xml version="1.0"?><plist/>', "XML"),
        (b'[{"etcdEvent":{"type":0}}]', "delta snapshot"),
        (b'{"kind":"Status","code":403}', "JSON"),
        (b"-----BEGIN CERTIFICATE-----\nMIIB", "PEM"),
        (b"apiVersion: v1\nkind: Pod\n", "a text file"),
        ("Größe: 5\n".encode() * 99, "a text file"),
        (b"\x00\x01\x02\x03garbage" * 99, "unknown format"),
    ],
    ids=lambda value: "" if isinstance(value, bytes) else None,
)
def test_describes_an_unsupported_file_and_gives_advice(body: bytes, description: str) -> None:
    kind = detect(body)

    assert description in kind.description
    assert kind.advice
    assert not kind.is_database
    assert not kind.is_layer


@pytest.mark.parametrize(
    "body",
    [
        (database() + b"\n\x08\n" * 9).replace(b"\n", b"\r\n"),
        b'Defaulted container "etcd"\r\n' + (database() + b"\n\x08\n" * 9).replace(b"\n", b"\r\n"),
        gzip.compress(bytes(range(256)) * 999, mtime=0).replace(b"\n", b"\r\n") + b"\r\n" * 4,
        b"\xff\xfe" + database().decode("latin-1").encode("utf-16-le"),
        database().decode("latin-1").encode(),
        database().decode("utf-8", errors="replace").encode(),
    ],
    ids=["terminal", "kubectl's note", "compressed", "powershell", "utf-8", "replaced"],
)
def test_detects_corruption_by_a_text_mode_transfer(body: bytes) -> None:
    """Repeating the same transfer would not help, so the advice must identify the cause."""
    kind = detect(body)

    assert "corrupted by a text-mode transfer" in kind.description
    assert "kubectl exec without -t" in kind.advice


@given(st.binary(max_size=2_000), st.integers(0, 1 << 40))
@example(b"\x00" * 16 + struct.pack("<II", 0xED0CDAED, 2), 24)
@example(b"\xc3", 1)
def test_describes_arbitrary_bytes(head: bytes, extra_bytes: int) -> None:
    assert detect_file_kind(head=head, tail=head, size_bytes=len(head) + extra_bytes).description
