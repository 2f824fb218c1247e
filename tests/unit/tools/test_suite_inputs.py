"""Checks that tests/suites.toml covers what child processes read, because observed_reads.py cannot see that."""

from __future__ import annotations

import ast
import os
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tools.suites import PROJECT, QUICK, read_suites

SUITES = read_suites()
TESTS = PROJECT / "tests"
DOCS_COMMAND = re.compile(r"""(?<!/ )"docs",|(?<!assert )"(etcd-dr )?docs \w""")
SUITE_MARK = re.compile(r'mark\.suite\("([\w-]+)"\)')


def is_always_an_input(path: Path, suite: str = "restore") -> bool:
    return SUITES[suite].always_depends_on(str(path.relative_to(PROJECT)))


def imported_helpers(path: Path) -> Iterator[Path]:
    for node in ast.walk(ast.parse(path.read_bytes())):
        if isinstance(node, ast.Import | ast.ImportFrom):
            package = getattr(node, "module", None) or ""
            for module in (package, *(f"{package}.{alias.name}".lstrip(".") for alias in node.names)):
                if (helper := TESTS / f"{module.replace('.', '/')}.py").is_file():
                    yield helper


def suites_that_run_the_docs_command(path: Path) -> Iterator[str]:
    source = path.read_text("utf-8")
    if not DOCS_COMMAND.search(source):
        return
    if not path.name.startswith("test_"):
        yield from SUITES
        return
    lines = source.splitlines()
    suites_of_file = SUITE_MARK.findall(source.partition("pytestmark = ")[2].partition("\n\n")[0])
    for node in ast.parse(source).body:
        first_line = min(part.lineno for part in (node, *getattr(node, "decorator_list", ())))
        text = "\n".join(lines[first_line - 1 : node.end_lineno])
        if DOCS_COMMAND.search(text):
            is_test = getattr(node, "name", "").startswith("test_")
            yield from (SUITE_MARK.findall(text) or suites_of_file) if is_test else SUITE_MARK.findall(source)


@pytest.mark.parametrize("directory", ["operator", "charts", "deploy", "tools"])
def test_the_product_and_the_tools_are_inputs_of_every_suite(directory: str) -> None:
    paths = set((PROJECT / directory).rglob("*")) - set(PROJECT.glob("deploy/*/README.md"))

    assert [path for path in paths if not is_always_an_input(path)] == []


def test_scripts_import_only_files_that_are_always_inputs() -> None:
    helpers = (path for path in TESTS.rglob("*.py") if is_always_an_input(path))
    pending = [path for path in helpers if re.search(r"__main__|sys\.argv", path.read_text("utf-8"))]
    reached: set[Path] = set()
    while pending:
        if (path := pending.pop()) not in reached:
            reached.add(path)
            pending.extend(imported_helpers(path))

    assert TESTS / "robustness" / "__main__.py" in reached
    assert [path for path in reached if not is_always_an_input(path)] == []


def test_suites_that_run_the_docs_command_depend_on_the_manual() -> None:
    suites = {suite for path in (TESTS / "real").rglob("*.py") for suite in suites_that_run_the_docs_command(path)}

    assert QUICK in suites
    assert [suite for suite in suites if not is_always_an_input(PROJECT / "docs" / "index.md", suite)] == []


def test_merge_gate_runs_no_suite_that_depends_on_the_date() -> None:
    (names,) = re.findall(r"^suites='(.+)'$", (PROJECT / ".ci" / "run").read_text("utf-8"), re.MULTILINE)

    assert [name for name in names.split() if SUITES[name].depends_on_date] == []


def test_no_other_command_reads_the_pages_of_the_manual() -> None:
    package = PROJECT / "operator" / "etcd_dr"
    # The kit contains docs/moment.py, which is always an input.
    usage = re.compile(r"\bManual(\(|\.(?!pitr_script)\w)")

    readers = {
        str(path.relative_to(package)) for path in package.rglob("*.py") if usage.search(path.read_text("utf-8"))
    }

    assert readers - {"adapters/manual.py"} == {"cli/guide.py"}


OBSERVED_TEST = """
import subprocess
from pathlib import Path

import helper
from real.doc_blocks import code_blocks

def test_reads():
    assert Path("docs/opened.md").read_text() == ""
    assert code_blocks(Path("README.md")) == []
    subprocess.run(["cat", "docs/argument.md"], check=True)
"""


def test_observes_imports_opened_files_arguments_and_code_blocks(tmp_path: Path) -> None:
    (tmp_path / "docs").mkdir()
    for name in ("README.md", "docs/opened.md", "docs/argument.md", "docs/unread.md", "helper.py", "test_other.py"):
        (tmp_path / name).touch()
    (tmp_path / "test_observed.py").write_text(OBSERVED_TEST)
    log = tmp_path / "reads.log"
    environ = {
        **os.environ,
        "OBSERVED_READS_LOG": str(log),
        "PYTHONPATH": f"{PROJECT}:{TESTS}",
        "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
    }
    command = [
        sys.executable,
        "-m",
        "pytest",
        "-p",
        "tools.observed_reads",
        "-p",
        "no:cacheprovider",
        "test_observed.py",
    ]

    for _ in ("compiles the modules", "uses their bytecode"):
        log.write_text("")
        subprocess.run(command, cwd=tmp_path, env=environ, check=True)

        reads = {path for path in log.read_text().splitlines() if path.endswith((".py", ".md", "#code"))}
        assert reads == {
            "README.md#code",
            "docs/argument.md",
            "docs/opened.md",
            "helper.py",
            "test_observed.py",
        }
