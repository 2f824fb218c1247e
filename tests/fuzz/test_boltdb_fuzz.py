"""The deterministic half of fuzzing: the same bent files in every run, a few seconds of them in the quick tests."""

from __future__ import annotations

import resource

import pytest

from fuzz.boltdb_mutations import explore, mutant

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
