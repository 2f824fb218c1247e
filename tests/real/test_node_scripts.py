"""ShellCheck accepts the node scripts as POSIX shell."""

from __future__ import annotations

import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

from etcd_dr import adapters

pytestmark = pytest.mark.suite("integration")


def test_shellcheck_finds_nothing(stock_program: Callable[[str], Path]) -> None:
    scripts = sorted(Path(adapters.__file__).parent.glob("*/sh/*.sh"))

    result = subprocess.run([stock_program("shellcheck"), *scripts], capture_output=True, text=True, check=False)

    assert scripts
    assert result.returncode == 0, result.stdout + result.stderr
