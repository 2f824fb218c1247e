"""Coverage-guided fuzzing of the database reader. Requires atheris.

Run `python tests/fuzz/fuzz_boltdb.py CORPUS_DIR`. The script adds valid seed files to the corpus directory, and atheris
writes crashing inputs to `crash-*`.
"""

# ruff: noqa: PLC0415 - atheris can only instrument modules that are imported after it

from __future__ import annotations

import sys
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parents[2]
sys.path[:0] = [str(REPOSITORY / "tests"), str(REPOSITORY / "operator")]


def main() -> None:
    try:
        import atheris  # type: ignore[import-not-found]  # An optional dependency that is not in the lock file.
    except ImportError:
        sys.exit("atheris is not installed. Run `pip install atheris`, or use `pytest tests/fuzz` instead.")
    with atheris.instrument_imports(include=["etcd_dr"]):
        from fuzz.boltdb_mutations import check_reader, seeds

    corpus = Path(next((argument for argument in sys.argv[1:] if not argument.startswith("-")), ".fuzz"))
    corpus.mkdir(exist_ok=True)
    for number, seed in enumerate(seeds()):
        (corpus / f"seed-{number}").write_bytes(seed.raw())
    atheris.Setup(sys.argv, check_reader)
    atheris.Fuzz()


if __name__ == "__main__":
    main()
