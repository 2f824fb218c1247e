"""Records which tests have passed, and decides whether a pass is still valid.

A pass is stored under a digest of its inputs:

- the IDs of the tests, the Python version and the environment variables that configure the tests;
- the content of every file that Git does not ignore, except for `inputs.only_if_read` in tests/suites.toml;
- the content of the files that the run has read (observed_reads.py);
- the names of all files except test files, because a test can list a directory or check that a file exists.
"""

from __future__ import annotations

import hashlib
import json
import os
import re
import sys
import tempfile
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from fnmatch import fnmatchcase
from pathlib import Path

from .process import run
from .suites import Suite

CODE_BLOCK = re.compile(r"^(?P<indent> *)```(?P<language>\w*)\n(?P<code>.*?)^(?P=indent)```$", re.DOTALL | re.MULTILINE)
CODE_BLOCKS_SUFFIX = "#code"
"""Follows the path of a Markdown page to name only its code blocks."""

_VARIABLE_PREFIXES = ("ETCD_DR_TEST_", "KUBEBUILDER_ASSETS")


@dataclass(frozen=True, slots=True)
class Batch:
    """The tests of a suite that run in one pytest session, and that therefore pass or fail together."""

    suite: Suite
    name: str
    test_ids: tuple[str, ...]

    @property
    def files(self) -> list[str]:
        return list(dict.fromkeys(_file_of(test_id) for test_id in self.test_ids))


def split_into_batches(suite: Suite, test_ids: Sequence[str]) -> list[Batch]:
    """Return a batch for each file of a suite with nodes. The files of other suites run in parallel, as one batch."""
    entire_suite = Batch(suite, suite.name, tuple(test_ids))
    if not suite.has_nodes or not test_ids:
        return [entire_suite]
    return [
        Batch(suite, f"{suite.name}/{Path(file).stem}", tuple(test for test in test_ids if _file_of(test) == file))
        for file in entire_suite.files
    ]


class Inputs:
    """The state of a checkout and of the environment at one time, including uncommitted changes."""

    def __init__(self, checkout: Path, environ: Mapping[str, str]) -> None:
        self.file_hashes = _hash_files(checkout)
        self._code_blocks = {
            path + CODE_BLOCKS_SUFFIX: CODE_BLOCK.findall((checkout / path).read_text("utf-8"))
            for path in self.file_hashes
            if path.endswith(".md")
        }
        self._variables = {name: value for name, value in environ.items() if name.startswith(_VARIABLE_PREFIXES)}
        self._suite_digests: dict[Suite, str] = {}

    def __contains__(self, path: str) -> bool:
        return path in self.file_hashes or path in self._code_blocks

    def digest(self, batch: Batch, reads: Iterable[str]) -> str:
        contents = {path: self.file_hashes.get(path) or self._code_blocks.get(path) for path in (*batch.files, *reads)}
        return _digest([self._digest_of_suite(batch.suite), batch.test_ids, contents])

    def _digest_of_suite(self, suite: Suite) -> str:
        if suite not in self._suite_digests:
            contents = {path: value for path, value in self.file_hashes.items() if suite.always_depends_on(path)}
            names = [path for path in self.file_hashes if not fnmatchcase(path, "tests/*/test_*.py")]
            self._suite_digests[suite] = _digest([sys.version, self._variables, contents, names])
        return self._suite_digests[suite]


class PassRecords:
    """A directory with one file for each pass. Old passes are kept, so that they apply again after a revert."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory

    def add(self, batch: Batch, inputs: Inputs, *, reads: Sequence[str], seconds: float) -> None:
        path = self._directory / batch.name / f"{inputs.digest(batch, reads)}.json"
        path.parent.mkdir(parents=True, exist_ok=True)
        incomplete = path.with_suffix(".tmp")
        incomplete.write_text(json.dumps({"seconds": round(seconds), "reads": reads}, indent=2), "utf-8")
        incomplete.replace(path)

    def has_passed(self, batch: Batch, inputs: Inputs) -> bool:
        return any(
            path.stem == inputs.digest(batch, json.loads(path.read_bytes())["reads"]) for path in self._paths(batch)
        )

    def last_duration_seconds(self, batch: Batch) -> int | None:
        """Return the duration of the most recent pass, even if its inputs have changed since."""
        latest = max(self._paths(batch), key=lambda path: path.stat().st_mtime_ns, default=None)
        return None if latest is None else int(json.loads(latest.read_bytes())["seconds"])

    def _paths(self, batch: Batch) -> list[Path]:
        return list((self._directory / batch.name).glob("*.json"))


def _file_of(test_id: str) -> str:
    return test_id.partition("::")[0]


def _digest(value: object) -> str:
    return hashlib.sha256(json.dumps(value, sort_keys=True).encode()).hexdigest()


def _hash_files(checkout: Path) -> dict[str, str]:
    """Return Git's mode and hash for each file that it does not ignore."""
    with tempfile.TemporaryDirectory() as scratch:
        environ = {**os.environ, "GIT_INDEX_FILE": f"{scratch}/index"}
        run("git", "add", "--all", cwd=checkout, env=environ)
        listing = run("git", "ls-files", "--stage", "-z", cwd=checkout, env=environ)
    entries = (entry.partition("\t") for entry in listing.split("\0") if entry)
    return {path: mode_and_hash for mode_and_hash, _, path in entries}
