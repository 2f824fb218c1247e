"""Reads the definitions of the test suites from tests/suites.toml."""

from __future__ import annotations

import argparse
import tomllib
from dataclasses import dataclass
from fnmatch import fnmatchcase
from pathlib import Path

PROJECT = Path(__file__).resolve().parents[1]
QUICK = "quick"


@dataclass(frozen=True, slots=True)
class Suite:
    """A named set of tests. `tools` are names from tools/requirements.py, and the inputs are path patterns."""

    name: str
    tools: tuple[str, ...]
    inputs_if_read: tuple[str, ...]
    additional_inputs: tuple[str, ...]
    depends_on_date: bool

    @property
    def has_nodes(self) -> bool:
        return "nodes" in self.tools

    def always_depends_on(self, path: str) -> bool:
        """Return whether a file is an input of the suite even if no test is seen to read it."""
        return not _matches(path, self.inputs_if_read) or _matches(path, self.additional_inputs)


def read_suites() -> dict[str, Suite]:
    document = tomllib.loads((PROJECT / "tests" / "suites.toml").read_text("utf-8"))
    inputs = document["inputs"]
    return {
        name: Suite(
            name,
            tuple(tools),
            inputs_if_read=tuple(inputs["only_if_read"]),
            additional_inputs=tuple(inputs["always"].get(name, ())),
            depends_on_date=name in inputs["depends_on_date"],
        )
        for name, tools in document["suites"].items()
    }


def parse_suite(name: str) -> Suite:
    """Return the suite for a command-line argument."""
    suites = read_suites()
    if name not in suites:
        raise argparse.ArgumentTypeError(f"unknown suite {name!r}. Specify one of: {', '.join(suites)}")
    return suites[name]


def _matches(path: str, patterns: tuple[str, ...]) -> bool:
    return any(fnmatchcase(path, pattern) for pattern in patterns)
