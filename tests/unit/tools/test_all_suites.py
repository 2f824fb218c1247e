"""`make test-all` repeats exactly the tests that a change can affect."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Callable
from datetime import date, timedelta
from pathlib import Path

import pytest

from tools.all_suites import Observations, format_status, read_skipped_tests, run_remaining
from tools.process import ToolError, run
from tools.suite_passes import PASSES_FILE, Batch, Inputs, Pass, PassRecords, split_into_batches
from tools.suites import read_suites

README = "Some prose.\n\n```sh\netcd-dr restore\n```\n"
READS = {
    "quick": set(),
    "stores": {"docs/stores.md", "operator/etcd_dr/errors.py"},
    "restore/test_one": {"README.md#code"},
    "restore/test_two": {"tests/real/kubeadm/sites.py", "tests/real/test_one.py"},
}
EVERYTHING = list(READS)


class Checkout:
    """A small repository with three suites. Its tests pass, and read the files in READS."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory / "checkout"
        self.skipped: dict[str, list[str]] = {}
        self.environ: dict[str, str] = {}
        self.today = date(2026, 9, 1)
        self.test_ids = {
            "quick": ["tests/unit/test_rule.py::test_a"],
            "stores": ["tests/real/test_s3.py::test_a"],
            "restore": ["tests/real/test_one.py::test_a", "tests/real/test_two.py::test_a"],
        }
        run("git", "init", self.directory)
        tests = [test_id.partition("::")[0] for test_ids in self.test_ids.values() for test_id in test_ids]
        for path in (
            *tests,
            "operator/etcd_dr/errors.py",
            "docs/stores.md",
            "docs/other.md",
            "tests/real/kubeadm/sites.py",
        ):
            self.write(path, "original")
        self.write("README.md", README)
        self.write(".gitignore", "*.pyc")

    def write(self, path: str, text: str) -> None:
        (self.directory / path).parent.mkdir(parents=True, exist_ok=True)
        (self.directory / path).write_text(text)

    @property
    def records(self) -> PassRecords:
        return PassRecords(self.directory)

    def inputs(self) -> Inputs:
        return Inputs(self.directory, self.environ, self.today)

    def batches(self) -> list[Batch]:
        suites = read_suites()
        return [batch for name, ids in self.test_ids.items() for batch in split_into_batches(suites[name], ids)]

    def status(self) -> list[str]:
        return format_status(self.batches(), self.records, self.inputs()).splitlines()

    def run(self, passes: Callable[[str], bool] = lambda _: True) -> list[str]:
        """Return the names of the batches that ran."""
        names = []

        def run_batch(batch: Batch) -> Observations | None:
            names.append(batch.name)
            reads = READS.get(batch.name, set())
            return Observations(reads, self.skipped.get(batch.name, [])) if passes(batch.name) else None

        run_remaining(self.batches(), self.records, read_inputs=self.inputs, run_batch=run_batch)
        return names


@pytest.fixture
def checkout(tmp_path: Path) -> Checkout:
    return Checkout(tmp_path)


@pytest.mark.parametrize(
    ("path", "text", "repeated"),
    [
        pytest.param("operator/etcd_dr/errors.pyc", "new", [], id="ignored file"),
        pytest.param("README.md", README.replace("prose", "text"), ["quick"], id="prose of the README"),
        pytest.param("README.md", README.replace("restore", "status"), ["quick", "restore/test_one"], id="command"),
        pytest.param("docs/other.md", "changed", ["quick"], id="unread page"),
        pytest.param("docs/stores.md", "changed", ["quick", "stores"], id="page that was read"),
        pytest.param("tests/real/test_s3.py", "changed", ["quick", "stores"], id="test file"),
        pytest.param("tests/real/test_two.py", "changed", ["quick", "restore/test_two"], id="test file on nodes"),
        pytest.param(
            "tests/real/test_one.py", "changed", ["quick", "restore/test_one", "restore/test_two"], id="imported test"
        ),
        pytest.param("tests/real/kubeadm/sites.py", "changed", ["quick", "restore/test_two"], id="imported helper"),
        pytest.param("operator/etcd_dr/errors.py", "changed", EVERYTHING, id="source"),
        pytest.param("docs/new.md", "new", EVERYTHING, id="new page"),
        pytest.param("unknown.cfg", "new", EVERYTHING, id="unknown file"),
    ],
)
def test_change_repeats_the_tests_that_it_can_affect(
    checkout: Checkout, path: str, text: str, repeated: list[str]
) -> None:
    checkout.run()

    checkout.write(path, text)

    assert checkout.run() == repeated


def test_test_that_joins_a_suite_repeats_it(checkout: Checkout) -> None:
    checkout.run()

    checkout.test_ids["stores"].append("tests/real/test_s3.py::test_a[etcd-3.6]")

    assert checkout.run() == ["stores"]


def test_pass_does_not_apply_to_another_kubernetes_version(checkout: Checkout) -> None:
    checkout.run()

    checkout.environ["ETCD_DR_TEST_KUBERNETES"] = "1.29"

    assert checkout.run() == EVERYTHING


def test_only_the_pass_with_the_newest_dependencies_expires_on_the_next_day(checkout: Checkout) -> None:
    checkout.test_ids["newest-dependencies"] = ["tests/real/test_newest.py::test_a"]
    checkout.run()
    assert checkout.run() == []

    checkout.today += timedelta(days=1)

    assert checkout.run() == ["newest-dependencies"]


def test_committed_passes_apply_in_another_clone(checkout: Checkout, tmp_path: Path) -> None:
    checkout.run(lambda name: name != "stores")
    git = ("git", "-C", checkout.directory, "-c", "user.name=Test", "-c", "user.email=test@example.com")
    run(*git, "add", "--all")
    run(*git, "commit", "--no-gpg-sign", "--message=Record the passes")

    run(*git, "clone", ".", tmp_path / "clone")
    checkout.directory = tmp_path / "clone"

    assert checkout.run() == ["stores"]


def test_pass_lists_only_the_reads_that_are_not_always_inputs(checkout: Checkout) -> None:
    checkout.run()

    _, stores, *_ = checkout.batches()
    assert checkout.records.last_pass(stores).reads == ["docs/stores.md"]


@pytest.mark.parametrize("text", ["<<<<<<< HEAD", "[]", '{"quick": {}}'])
def test_invalid_passes_are_an_error(checkout: Checkout, text: str) -> None:
    checkout.write(PASSES_FILE, text)

    with pytest.raises(ToolError, match="Restore the file with Git"):
        checkout.run()


def test_failure_is_repeated_and_does_not_stop_the_run(checkout: Checkout) -> None:
    assert checkout.run(lambda name: name != "stores") == EVERYTHING
    assert checkout.run() == ["stores"]


def test_interrupted_suite_continues_with_the_interrupted_file(checkout: Checkout) -> None:
    def interrupt(name: str) -> bool:
        if name == "restore/test_two":
            raise KeyboardInterrupt
        return True

    with pytest.raises(KeyboardInterrupt):
        checkout.run(interrupt)

    assert checkout.run() == ["restore/test_two"]


@pytest.mark.parametrize(("path", "counts"), [("docs/stores.md", False), ("docs/other.md", True)])
def test_pass_counts_only_if_its_inputs_did_not_change_while_it_ran(
    checkout: Checkout, path: str, counts: bool
) -> None:
    def edit(name: str) -> bool:
        if name == "stores":
            checkout.write(path, "changed")
        return True

    checkout.run(edit)

    assert ("stores" not in checkout.run()) is counts


def test_suite_without_tests_never_passes(checkout: Checkout) -> None:
    checkout.test_ids = {"restore": []}

    assert checkout.run() == []
    assert checkout.status()[0].startswith("remaining")


def test_status_estimates_the_remaining_time_from_earlier_passes(checkout: Checkout) -> None:
    quick, stores, *_ = checkout.batches()
    for batch, seconds in ((quick, 400), (stores, 900)):
        checkout.records.add(batch, Pass(checkout.inputs().digest(batch, []), seconds, skipped=[], reads=[]))
    checkout.write("docs/other.md", "changed")

    assert checkout.status() == [
        "remaining    7 min  quick",
        "passed      15 min  stores",
        "remaining           restore/test_one",
        "remaining           restore/test_two",
        "Remaining: 3 of 4. Expect 7 min for the 1 with a known duration.",
    ]


def test_status_counts_the_skipped_tests(checkout: Checkout) -> None:
    checkout.test_ids["stores"].append("tests/real/test_s3.py::test_b")
    checkout.skipped["stores"] = ["tests.real.test_s3.test_b"]

    checkout.run()

    status = checkout.status()
    assert status[1].endswith("stores (1 of 2 skipped)")
    assert status[-2].startswith("Skipped tests: 1.")


SKIPPING_TESTS = """
import pytest

def test_passes(): ...

def test_skips(): pytest.skip()

@pytest.mark.skip
def test_marked(): ...

@pytest.mark.xfail
def test_fails_as_expected(): assert False
"""


def test_reads_the_skipped_tests_from_the_report_of_pytest(tmp_path: Path) -> None:
    (tmp_path / "test_sample.py").write_text(SKIPPING_TESTS)
    command = [sys.executable, "-m", "pytest", "--disable-plugin-autoload", "--junit-xml=report.xml"]
    subprocess.run(command, cwd=tmp_path, check=True)

    assert read_skipped_tests(tmp_path / "report.xml") == ["test_sample.test_marked", "test_sample.test_skips"]
