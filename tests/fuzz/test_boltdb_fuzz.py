"""The deterministic half of fuzzing: the same bent files in every run, a few seconds of them in the quick tests."""

from __future__ import annotations

import random
import resource
from collections.abc import Iterator

import pytest

from etcd_dr.boltdb import examine
from fakes.bolt_file import BoltFile
from fakes.written_databases import busy_history
from fuzz.boltdb_mutations import explore, mutant

PAGE, TRAILER = 4096, 32
PARTS = [
    range(0, 600, 12),
    pytest.param(range(1, 600, 12), marks=pytest.mark.slow),
    *(pytest.param(range(part, 60_000, 8), marks=[pytest.mark.matrix, pytest.mark.timeout(1800)]) for part in range(8)),
]


@pytest.mark.parametrize("numbers", PARTS, ids=str)
def test_bent_files_end_in_findings(numbers: range) -> None:
    """No bent file raises anything undocumented or takes much memory; one that never ends meets the timeout."""
    before = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
    for number in numbers:
        try:
            explore(mutant(number))
        except Exception as error:
            raise AssertionError(f"mutant({number}) raised {error!r}") from error

    assert resource.getrusage(resource.RUSAGE_SELF).ru_maxrss - before < 200 * 1024


def replaced(snapshot: bytes, at: int, new: bytes) -> bytes:
    return snapshot[:at] + new + snapshot[at + len(new) :]


def damaged(snapshot: bytes, *, stride: int) -> Iterator[tuple[str, bytes]]:
    """Yield each kind of damage to every so many pages, with what was done."""
    chance, end = random.Random(3), len(snapshot) - TRAILER

    def flipped(at: int) -> bytes:
        return replaced(snapshot, at, bytes([snapshot[at] ^ 1 << chance.randrange(8)]))

    for page in range(0, end, PAGE * stride):
        other, inside = chance.randrange(0, end, PAGE), page + chance.randrange(1, PAGE - 64)
        ours, theirs = snapshot[page : page + PAGE], snapshot[other : other + PAGE]
        yield "one bit in each page", flipped(page + chance.randrange(PAGE))
        yield "one bit in each page header", flipped(page + chance.randrange(16))
        yield "some bytes zeroed in each page", replaced(snapshot, inside, bytes(chance.randrange(8, 64)))
        yield "each page zeroed", replaced(snapshot, page, bytes(PAGE))
        yield "each page swapped with another", replaced(replaced(snapshot, page, theirs), other, ours)
        yield "each page written over the next", replaced(snapshot, min(page + PAGE, end - PAGE), ours)
        yield "cut at each page boundary", snapshot[:page]
        yield "cut at odd places", snapshot[:inside]
        yield "cut to look like a trailer", snapshot[: page + 512 + TRAILER]
        yield "bytes put in", snapshot[:inside] + b"\0" + snapshot[inside:]
        yield "pages put in", snapshot[:page] + bytes(PAGE) + snapshot[page:]
    for body in (
        *map(flipped, range(end, len(snapshot))),
        snapshot[:end],
        snapshot[:end] + bytes(TRAILER),
        snapshot[:-1],
    ):
        yield "trailer: each byte, cut off, zeroed", body


@pytest.mark.parametrize("stride", [pytest.param(4, marks=pytest.mark.slow), pytest.param(1, marks=pytest.mark.matrix)])
def test_every_damage_is_reported_by_the_digest_and_a_missing_end_by_the_reader_alone(stride: int) -> None:
    """The digest covers every byte, but a database that was copied from a data directory has none."""
    snapshot = BoltFile(busy_history().buckets()).sealed()

    for kind, body in damaged(snapshot, stride=stride):
        found = examine(body, check_trailer=True)
        by_digest = found.trailer.matches is False or not found.trailer.present
        by_reader = any(not finding.code.startswith("trailer.") for finding in found.findings)
        assert body == snapshot or by_reader or (by_digest and not kind.startswith("cut")), kind
