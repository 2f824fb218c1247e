"""Deterministic fuzzing of the database reader. The quick tests use a small sample of the mutants."""

from __future__ import annotations

import random
import resource
from collections.abc import Iterator

import pytest

from etcd_dr.boltdb import examine
from fakes.bolt_file import BoltFile
from fakes.sample_databases import random_history
from fuzz.boltdb_mutations import check_reader, mutant

PAGE_BYTES = 4096
TRAILER_BYTES = 32
MUTANT_RANGES = [
    range(0, 600, 12),
    pytest.param(range(1, 600, 12), marks=pytest.mark.suite("integration")),
    *(
        pytest.param(range(part, 60_000, 8), marks=[pytest.mark.suite("fuzz"), pytest.mark.timeout(1800)])
        for part in range(8)
    ),
]


@pytest.mark.parametrize("numbers", MUTANT_RANGES, ids=str)
def test_mutated_files_cause_only_documented_errors_and_use_bounded_memory(numbers: range) -> None:
    """The test timeout detects a mutant that makes the reader hang."""
    peak_before_kib = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
    for number in numbers:
        try:
            check_reader(mutant(number))
        except Exception as error:
            raise AssertionError(f"mutant({number}) raised {error!r}") from error

    assert resource.getrusage(resource.RUSAGE_SELF).ru_maxrss - peak_before_kib < 200 * 1024


def overwrite(snapshot: bytes, offset: int, new: bytes) -> bytes:
    return snapshot[:offset] + new + snapshot[offset + len(new) :]


def damaged_copies(snapshot: bytes, *, stride: int) -> Iterator[tuple[str, bytes]]:
    """Yield a description and a damaged copy for each kind of damage, applied to one in `stride` pages."""
    rng = random.Random(3)
    end = len(snapshot) - TRAILER_BYTES

    def flip_bit(offset: int) -> bytes:
        return overwrite(snapshot, offset, bytes([snapshot[offset] ^ 1 << rng.randrange(8)]))

    for start in range(0, end, PAGE_BYTES * stride):
        other_start = rng.randrange(0, end, PAGE_BYTES)
        inside = start + rng.randrange(1, PAGE_BYTES - 64)
        page = snapshot[start : start + PAGE_BYTES]
        other_page = snapshot[other_start : other_start + PAGE_BYTES]
        yield "bit flipped in a page", flip_bit(start + rng.randrange(PAGE_BYTES))
        yield "bit flipped in a page header", flip_bit(start + rng.randrange(16))
        yield "bytes zeroed", overwrite(snapshot, inside, bytes(rng.randrange(8, 64)))
        yield "page zeroed", overwrite(snapshot, start, bytes(PAGE_BYTES))
        yield "pages swapped", overwrite(overwrite(snapshot, start, other_page), other_start, page)
        yield "page copied over the next", overwrite(snapshot, min(start + PAGE_BYTES, end - PAGE_BYTES), page)
        yield "truncated at a page boundary", snapshot[:start]
        yield "truncated inside a page", snapshot[:inside]
        yield "truncated to a size that implies a trailer", snapshot[: start + 512 + TRAILER_BYTES]
        yield "byte inserted", snapshot[:inside] + b"\0" + snapshot[inside:]
        yield "page inserted", snapshot[:start] + bytes(PAGE_BYTES) + snapshot[start:]
    for offset in range(end, len(snapshot)):
        yield "bit flipped in the trailer", flip_bit(offset)
    yield "trailer removed", snapshot[:end]
    yield "trailer zeroed", snapshot[:end] + bytes(TRAILER_BYTES)
    yield "trailer truncated", snapshot[:-1]


@pytest.mark.parametrize(
    "stride",
    [pytest.param(4, marks=pytest.mark.suite("integration")), pytest.param(1, marks=pytest.mark.suite("fuzz"))],
)
def test_detects_all_damage_and_detects_truncation_without_the_trailer(stride: int) -> None:
    """The trailer covers every byte, but a database that was copied from a data directory has no trailer."""
    snapshot = BoltFile(random_history().buckets()).snapshot_bytes()

    for description, body in damaged_copies(snapshot, stride=stride):
        examination = examine(body, check_trailer=True)

        has_bad_trailer = examination.trailer.matches is False or not examination.trailer.present
        has_bad_structure = any(not finding.code.startswith("trailer.") for finding in examination.findings)
        if len(body) < len(snapshot) - TRAILER_BYTES:
            assert has_bad_structure, description
        elif body != snapshot:
            assert has_bad_structure or has_bad_trailer, description
