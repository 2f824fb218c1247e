"""The installations of etcd-dr that a benchmark runs."""

from __future__ import annotations

import argparse
import compileall
import sys
from pathlib import Path

import etcd_dr

PROGRAM = Path(sys.executable).with_name("etcd-dr")


def add_compare_option(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--compare", type=Path, metavar="FILE", help="also measure this etcd-dr executable, such as an older release"
    )


def precompile() -> None:
    """Compile the source tree's bytecode, as an installation does."""
    compileall.compile_dir(Path(etcd_dr.__file__).parent, quiet=2)
