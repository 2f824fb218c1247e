"""Reads the definitions of the test suites from tests/suites.toml."""

from __future__ import annotations

import argparse
import tomllib
from dataclasses import dataclass
from pathlib import Path

PROJECT = Path(__file__).resolve().parents[1]
QUICK = "quick"


@dataclass(frozen=True, slots=True)
class Suite:
    """A named set of tests. `tools` are names from tools/requirements.py."""

    name: str
    tools: list[str]

    @property
    def has_nodes(self) -> bool:
        return "nodes" in self.tools


def read_suites() -> dict[str, Suite]:
    document = tomllib.loads((PROJECT / "tests" / "suites.toml").read_text("utf-8"))
    return {name: Suite(name, tools) for name, tools in document.items()}


def parse_suite(name: str) -> Suite:
    """Return the suite for a command-line argument."""
    suites = read_suites()
    if name not in suites:
        raise argparse.ArgumentTypeError(f"unknown suite {name!r}. Specify one of: {', '.join(suites)}")
    return suites[name]
