"""Installs the wheel with the newest dependencies, as pip does for a user, and runs the demo and the stores' tests.

The result depends on the package index, and therefore on the day. Do not add these tests to the merge gate.
"""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from importlib.metadata import version
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from real.peers.local_cluster import EtcdBinaries
from tools.all_suites import read_skipped_tests
from tools.suites import PROJECT

pytestmark = [pytest.mark.suite("newest-dependencies"), pytest.mark.timeout(1800)]

STORE_TESTS = (
    "contract/test_object_store.py",
    "contract/test_object_states.py",
    "contract/test_versioning.py",
    "contract/test_object_lock.py",
    "contract/test_lifecycle.py",
    "real/test_cloud_stores.py",  # snapshots through the CLI
    "unit/adapters/stores",  # identities, retries and other behavior that the emulators lack
)
TEST_PACKAGES = ("hypothesis", "pexpect", "psutil", "pytest", "pytest-timeout", "pytest-xdist")
# These variables could substitute the checkout, hold back a dependency, or deselect tests.
IGNORED_VARIABLES = ("PYTHONPATH", "PIP_CONSTRAINT", "PYTEST_ADDOPTS")
PYTEST_WITH_ORIGIN_CHECK = """
import pathlib, sys, pytest
status = pytest.main(sys.argv[1:])
origin = pathlib.Path(sys.modules["etcd_dr"].__file__)
assert origin.is_relative_to(sys.prefix), f"the tests imported {origin} instead of the installed package"
sys.exit(status)
"""


@dataclass(frozen=True)
class Installation:
    """A virtual environment outside the checkout."""

    directory: Path

    def run(self, program: str, *arguments: str | Path, **variables: str) -> str:
        """Run an installed program and return its output. Fail the test if the program fails."""
        environ = {name: value for name, value in os.environ.items() if name not in IGNORED_VARIABLES}
        result = subprocess.run(
            [self.directory / "bin" / program, *arguments],
            cwd=self.directory,
            env=environ | variables,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            check=False,
        )
        if result.returncode != 0:
            pytest.fail(f"{program} exited with status {result.returncode}:\n{result.stdout}", pytrace=False)
        return result.stdout


@pytest.fixture(scope="module")
def installation() -> Iterator[Installation]:
    with TemporaryDirectory(prefix="etcd-dr-newest-") as directory:
        installation = Installation(Path(directory))
        subprocess.run([sys.executable, "-m", "venv", directory], check=True)
        installation.run("pip", "wheel", "--no-deps", "--wheel-dir", directory, PROJECT)
        (wheel,) = installation.directory.glob("*.whl")
        installation.run("pip", "install", f"{wheel}[azure,gcs]")
        yield installation


@pytest.fixture(autouse=True)
def show_versions_on_failure(installation: Installation) -> None:
    print(installation.run("pip", "freeze"))


@pytest.fixture(scope="module")
def pytest_directory(installation: Installation) -> Path:
    """The test packages. They stay outside site-packages, so that the demo cannot use their dependencies."""
    directory = installation.directory / "test-packages"
    installation.run("pip", "install", "--target", directory, *(f"{name}=={version(name)}" for name in TEST_PACKAGES))
    return directory


def test_demo_recovers_its_cluster(installation: Installation, etcd_binaries: EtcdBinaries) -> None:
    installation.run("etcd-dr", "demo", "--etcd-dir", etcd_binaries.etcd.parent)


@pytest.mark.parametrize("path", STORE_TESTS)
def test_installed_package_passes_the_tests_of_the_stores(
    installation: Installation, pytest_directory: Path, tmp_path: Path, path: str
) -> None:
    report = tmp_path / "report.xml"
    options = ["-q", "--tb=short", "-p", "no:cacheprovider", f"--basetemp={tmp_path / 'run'}", f"--junit-xml={report}"]

    installation.run(
        "python", "-c", PYTEST_WITH_ORIGIN_CHECK, *options, PROJECT / "tests" / path, PYTHONPATH=str(pytest_directory)
    )

    assert read_skipped_tests(report) == []
