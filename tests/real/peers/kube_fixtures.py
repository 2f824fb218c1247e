"""The kube-apiserver as pytest fixtures; loaded for the whole suite, started only where a test asks for one.

`kube_apiserver` is the server alone, quick to start; `kube_cluster` has Kubernetes' controllers beside it.
"""

from __future__ import annotations

import contextlib
import os
import tempfile
import uuid
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, NoReturn

import pytest

from etcd_dr.errors import ToolMissing
from real.peers.kube_apiserver import KubeApiserver, find_kube_apiserver, release_of
from real.peers.kube_controllers import KubeControllers
from real.peers.local_cluster import EtcdBinaries, preferred_etcd_binaries
from tools import envtest

_NOT_INSTALLED = "Kubernetes is not installed. Run `make envtest`, or set KUBEBUILDER_ASSETS"
_NO_NEW_RELEASE = "requires a Kubernetes release after 1.20. Run `make envtest`"
_NO_OLD_RELEASE = "requires Kubernetes 1.20. Set ETCD_DR_TEST_ENVTEST_DIR (see tools/envtest.py)"
_OLD = (1, 20)


@pytest.fixture(scope="session")
def kube_apiserver_program() -> Path:
    return find_kube_apiserver() or _missing(_NOT_INSTALLED)


@pytest.fixture(scope="session")
def kube_etcd() -> EtcdBinaries:
    """The etcd below the API server: always the preferred one, whatever versions a test runs over."""
    try:
        return preferred_etcd_binaries(os.environ)
    except ToolMissing as error:
        pytest.skip(f"{error.message}: {error.next_step}")


@pytest.fixture(scope="session")
def kube_apiserver(kube_apiserver_program: Path, kube_etcd: EtcdBinaries) -> Iterator[KubeApiserver]:
    """A running server shared with other tests: use a namespace of your own (`kube_namespace`) and leave it running."""
    with _server(kube_apiserver_program, kube_etcd) as server:
        yield server


@pytest.fixture
def fresh_kube_apiserver(
    kube_apiserver_program: Path, kube_etcd: EtcdBinaries
) -> Iterator[Callable[..., KubeApiserver]]:
    """Start servers of this test's own, to be killed or paused: `server = fresh_kube_apiserver()`.

    `encryption_config=FILE` makes one that encrypts.
    """
    with contextlib.ExitStack() as stack:
        yield lambda **more: stack.enter_context(_server(kube_apiserver_program, kube_etcd, **more))


@pytest.fixture
def kube_namespace(kube_apiserver: KubeApiserver) -> str:
    """A new namespace of this test's own in `kube_apiserver`."""
    return kube_apiserver.make_namespace(f"test-{uuid.uuid4().hex[:12]}")


@pytest.fixture(scope="session")
def kube_programs() -> Path:
    """A directory with a kube-apiserver and its kube-controller-manager."""
    return next(envtest.find_control_plane_dirs(os.environ), None) or _missing(_NOT_INSTALLED)


@pytest.fixture(scope="session")
def newer_kube_programs() -> Path:
    """The same of a release after 1.20, for `fresh_kube_cluster`; a machine without one skips."""
    return _programs(lambda release: release > _OLD, otherwise=_NO_NEW_RELEASE)


@pytest.fixture(scope="session")
def older_kube_programs() -> Path:
    """The same of release 1.20, for `fresh_kube_cluster`; a machine without one skips."""
    return _programs(lambda release: release == _OLD, otherwise=_NO_OLD_RELEASE)


@pytest.fixture(scope="session")
def kube_cluster(kube_programs: Path, kube_etcd: EtcdBinaries) -> Iterator[KubeApiserver]:
    """A running server with controllers, shared with other tests: use a namespace of your own and leave it running."""
    with _cluster(kube_programs, kube_etcd) as server:
        yield server


@pytest.fixture
def fresh_kube_cluster(
    request: pytest.FixtureRequest, kube_etcd: EtcdBinaries
) -> Iterator[Callable[..., KubeApiserver]]:
    """Start servers with controllers of this test's own: `fresh_kube_cluster()`, or with a directory of programs."""
    with contextlib.ExitStack() as stack:

        def start(programs: Path | None = None) -> KubeApiserver:
            return stack.enter_context(_cluster(programs or request.getfixturevalue("kube_programs"), kube_etcd))

        yield start


def _programs(is_wanted: Callable[[tuple[int, int]], bool], *, otherwise: str) -> Path:
    for directory in envtest.find_control_plane_dirs(os.environ):
        if is_wanted(release_of(directory / envtest.API_SERVER)):
            return directory
    pytest.skip(otherwise)


@contextlib.contextmanager
def _cluster(programs: Path, etcd_binaries: EtcdBinaries) -> Iterator[KubeApiserver]:
    with (
        _server(programs / envtest.API_SERVER, etcd_binaries, has_controllers=True) as server,
        KubeControllers(server, program=programs / envtest.CONTROLLER_MANAGER),
    ):
        yield server


@contextlib.contextmanager
def _server(program: Path, etcd_binaries: EtcdBinaries, **more: Any) -> Iterator[KubeApiserver]:
    with (
        tempfile.TemporaryDirectory(prefix="etcd-dr-test-", ignore_cleanup_errors=True) as directory,
        KubeApiserver(Path(directory), program=program, etcd_binaries=etcd_binaries, **more) as server,
    ):
        yield server


def _missing(why: str) -> NoReturn:
    """Skip, or fail where ETCD_DR_TEST_REQUIRE_TOOLS says that nothing may be missing."""
    (pytest.fail if os.environ.get("ETCD_DR_TEST_REQUIRE_TOOLS") == "1" else pytest.skip)(why)
