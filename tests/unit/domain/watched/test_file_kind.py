"""What a file is, by its bytes."""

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

from etcd_dr.domain.watched.file_kind import HEAD_BYTES, TAIL_BYTES, FileFormat, FileKind, recognise
from fakes.backup_files import zipped

PAGE = 4096


def recognised(body: bytes) -> FileKind:
    return recognise(head=body[:HEAD_BYTES], tail=body[-TAIL_BYTES:], size_bytes=len(body))


def meta_page(number: int, page_size: int = PAGE) -> bytes:
    header = struct.pack("<QHHI", number, 4, 0, 0)
    return (header + struct.pack("<IIII", 0xED0CDAED, 2, page_size, 0)).ljust(page_size, b"\1")


def database(pages: int = 6, page_size: int = PAGE) -> bytes:
    return meta_page(0, page_size) + meta_page(1, page_size) + b"\7" * page_size * (pages - 2)


@pytest.mark.parametrize("page_size", [512, 4096, 16_384, 65_536])
def test_whole_pages_are_a_database_and_with_a_trailer_a_snapshot(page_size: int) -> None:
    """Judged by size as etcd judges it, whatever the page size of the machine it came from."""
    assert recognised(database(page_size=page_size)).format is FileFormat.DATABASE
    assert recognised(database(page_size=page_size) + bytes(32)).format is FileFormat.SNAPSHOT


def test_first_page_alone_does_not_decide() -> None:
    """The second is as good a sign; and zstd holds what does not compress in clear, 16 bytes in."""
    assert recognised(bytes(PAGE) + database()[PAGE:] + bytes(32)).format is FileFormat.SNAPSHOT
    assert recognised(b"\x28\xb5\x2f\xfd" + bytes(12) + meta_page(0)[16:]).format is FileFormat.ZSTD


@pytest.mark.parametrize("cut", [1, 31, 33, 100, 4000])
def test_a_database_that_was_cut_off_is_named_as_that(cut: int) -> None:
    """Neither whole pages nor pages and a trailer."""
    kind = recognised((database() + bytes(32))[:-cut])

    assert kind.format is FileFormat.CUT_DATABASE
    assert kind.is_database
    assert kind.advice


SKIPPABLE, KEY = struct.pack("<II", 0x184D2A50, 4) + b"skip", pyrage.x25519.Identity.generate().to_public()
LAYERS = {
    FileFormat.ZSTD: [zstandard.compress(b"x" * 99), SKIPPABLE + zstandard.compress(b"x")],
    FileFormat.GZIP: [gzip.compress(b"x" * 99)],
    FileFormat.ZLIB: [zlib.compress(b"x" * 99, level) for level in (1, 6, 9)],
    FileFormat.XZ: [lzma.compress(b"x" * 99, preset=0)],
    FileFormat.BZIP2: [bz2.compress(b"x" * 99), bz2.compress(b"")],
    FileFormat.ZIP: [zipped({"db": b"x"})],
    FileFormat.AGE: [pyrage.encrypt(b"x", [KEY]), pyrage.encrypt(b"x", [KEY], armored=True)],
}


@pytest.mark.parametrize("layer", LAYERS)
def test_layers_are_named_as_the_decoder_knows_them(layer: FileFormat) -> None:
    for kind in map(recognised, LAYERS[layer]):
        assert (kind.format, kind.is_layer, kind.is_database) == (layer, True, False)


@pytest.mark.parametrize(
    ("body", "words"),
    [
        (b"", "empty"),
        (bytes(9_000), "nothing but zeros"),
        (b"10000\r\n" + database(), "HTTP chunks"),
        (b"H4sIAAAAAAAAA+3QMQ0AAAg", "base64"),
        (b"\x04\x22\x4d\x18" + b"abc" * 9, "lz4"),
        (b"\x1f\x9d\x90abc", "LZW"),
        (b"7z\xbc\xaf\x27\x1c\0\4abc", "7-Zip"),
        (b"-----BEGIN PGP MESSAGE-----\n\nhQIM", "OpenPGP"),
        (b"\x85\x02\x0c\x03\x12\x34", "OpenPGP"),
        (b"Salted__\1\2\3\4\5\6\7\x08", "openssl"),
        (b"SQLite format 3\0" + bytes(999), "SQLite"),
        (b"\x7fELF\2\1\1", "a program"),
        (bytes.fromhex("0400000000000084 0804 1000 00000000"), "a write-ahead log"),
        (bytes.fromhex("0800000000000000 0804 10 f1b2c3d40f"), "a write-ahead log"),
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
        (b"\x00\x01\x02\x03garbage" * 99, "no format"),
    ],
    ids=lambda value: "" if isinstance(value, bytes) else None,
)
def test_what_is_no_database_is_named_with_advice(body: bytes, words: str) -> None:
    """Somebody who fetched the wrong thing learns what it is and what to do."""
    kind = recognised(body)

    assert words in kind.description
    assert kind.advice
    assert (kind.is_database, kind.is_layer) == (False, False)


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
def test_binary_file_that_was_copied_as_text_is_named_as_that(body: bytes) -> None:
    """Fetching it the same way again would not help."""
    kind = recognised(body)

    assert "copied as text" in kind.description
    assert "kubectl exec without -t" in kind.advice


@given(st.binary(max_size=2_000), st.integers(0, 1 << 40))
@example(b"\x00" * 16 + struct.pack("<II", 0xED0CDAED, 2), 24)
@example(b"\xc3", 1)
def test_any_bytes_have_an_answer(head: bytes, more: int) -> None:
    assert recognise(head=head, tail=head, size_bytes=len(head) + more).description
