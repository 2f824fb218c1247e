"""Records which tests have passed, and decides whether a pass is still valid.

A pass is stored with a digest of its inputs:

- the IDs of the tests, the Python version, the architecture and the environment variables that configure the tests;
- the content of every file that Git does not ignore, except for `inputs.only_if_read` in tests/suites.toml;
- the content of the files that the run has read (observed_reads.py);
- the names of all files except test files, because a test can list a directory or check that a file exists;
- the date, for the suites in `inputs.depends_on_date`.
"""

from __future__ import annotations

import hashlib
import json
import os
import platform
import re
import tempfile
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass
from datetime import date
from fnmatch import fnmatchcase
from pathlib import Path

from .process import ToolError, run
from .suites import Suite

CODE_BLOCK = re.compile(r"^(?P<indent> *)```(?P<language>\w*)\n(?P<code>.*?)^(?P=indent)```$", re.DOTALL | re.MULTILINE)
CODE_BLOCKS_SUFFIX = "#code"
"""Follows the path of a Markdown page to name only its code blocks."""

PASSES_FILE = "tests/passes.json"
"""Git tracks this file, so that a run can continue in another clone. It is not an input."""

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

    def __init__(self, checkout: Path, environ: Mapping[str, str], today: date) -> None:
        self._today = today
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

    def always_covers(self, batch: Batch, path: str) -> bool:
        """Return whether the digest covers a file even if no test has read it."""
        return path in batch.files or batch.suite.always_depends_on(path.removesuffix(CODE_BLOCKS_SUFFIX))

    def digest(self, batch: Batch, reads: Iterable[str]) -> str:
        contents = {path: self.file_hashes.get(path) or self._code_blocks.get(path) for path in (*batch.files, *reads)}
        return _digest([self._digest_of_suite(batch.suite), batch.test_ids, contents])

    def _digest_of_suite(self, suite: Suite) -> str:
        if suite not in self._suite_digests:
            contents = {path: value for path, value in self.file_hashes.items() if suite.always_depends_on(path)}
            names = [path for path in self.file_hashes if not fnmatchcase(path, "tests/*/test_*.py")]
            machine = [platform.python_version(), platform.machine(), self._variables]
            if suite.depends_on_date:
                machine.append(self._today.isoformat())
            self._suite_digests[suite] = _digest([machine, contents, names])
        return self._suite_digests[suite]


@dataclass(frozen=True, slots=True)
class Pass:
    """A run of a batch in which no test failed. `reads` omits the files that are always inputs."""

    digest: str
    seconds: int
    skipped: list[str]
    reads: list[str]


class PassRecords:
    """The most recent pass of each batch in a checkout."""

    def __init__(self, checkout: Path) -> None:
        self._path = checkout / PASSES_FILE
        try:
            self._passes = {name: Pass(**fields) for name, fields in json.loads(self._path.read_bytes()).items()}
        except FileNotFoundError:
            self._passes = {}
        except (ValueError, TypeError, AttributeError) as error:
            raise ToolError(f"{PASSES_FILE} is invalid: {error}. Restore the file with Git, or delete it.") from error

    def add(self, batch: Batch, record: Pass) -> None:
        self._passes[batch.name] = record
        document = {name: asdict(self._passes[name]) for name in sorted(self._passes)}
        incomplete = self._path.with_suffix(".tmp")
        incomplete.write_text(json.dumps(document, indent=2) + "\n", "utf-8")
        incomplete.replace(self._path)

    def last_pass(self, batch: Batch) -> Pass | None:
        """Return the most recent pass, even if its inputs have changed since."""
        return self._passes.get(batch.name)

    def has_passed(self, batch: Batch, inputs: Inputs) -> bool:
        record = self.last_pass(batch)
        return record is not None and record.digest == inputs.digest(batch, record.reads)


def _file_of(test_id: str) -> str:
    return test_id.partition("::")[0]


def _digest(value: object) -> str:
    return hashlib.sha256(json.dumps(value, sort_keys=True).encode()).hexdigest()


def _hash_files(checkout: Path) -> dict[str, str]:
    """Return Git's mode and hash for each file that it does not ignore, except for the passes."""
    with tempfile.TemporaryDirectory() as scratch:
        environ = {**os.environ, "GIT_INDEX_FILE": f"{scratch}/index"}
        run("git", "add", "--all", cwd=checkout, env=environ)
        listing = run("git", "ls-files", "--stage", "-z", cwd=checkout, env=environ)
    entries = (entry.partition("\t") for entry in listing.split("\0") if entry)
    return {path: mode_and_hash for mode_and_hash, _, path in entries if path != PASSES_FILE}
