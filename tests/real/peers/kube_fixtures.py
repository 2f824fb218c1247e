"""Fixtures for a real kube-apiserver. A server is started only if a test requests it.

`kube_apiserver` runs only the API server, and starts quickly. `kube_cluster` also runs the controllers.
"""

from __future__ import annotations

import contextlib
import os
import tempfile
import uuid
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from etcd_dr.errors import ToolMissing
from real.peers.kube_apiserver import KubeApiserver
from real.peers.kube_controllers import KubeControllers
from real.peers.local_cluster import EtcdBinaries, find_etcd_binaries, preferred_etcd_binaries
from skips import skip_for_missing_program
from tools import envtest, kubeadm


@pytest.fixture(scope="session")
def kube_apiserver_program(kube_programs: Path) -> Path:
    return kube_programs / envtest.API_SERVER


@pytest.fixture(scope="session")
def kube_etcd() -> EtcdBinaries:
    """The etcd version for API servers. It does not change in version matrix tests.

    Kubernetes 1.35 and later use the newest etcd, because etcd 3.5 rejects the flags from kubeadm 1.37.
    """
    if int(kubeadm.selected_minor(os.environ).partition(".")[2]) >= 35:
        return find_etcd_binaries(os.environ)[-1]
    try:
        return preferred_etcd_binaries(os.environ)
    except ToolMissing as error:
        pytest.skip(f"{error.message}: {error.next_step}")


@pytest.fixture(scope="module")
def kube_apiserver(kube_apiserver_program: Path, kube_etcd: EtcdBinaries) -> Iterator[KubeApiserver]:
    """An API server that the tests of a file share. Use a separate namespace (`kube_namespace`), and do not stop it."""
    with _run_server(kube_apiserver_program, kube_etcd) as server:
        yield server


@pytest.fixture
def fresh_kube_apiserver(
    kube_apiserver_program: Path, kube_etcd: EtcdBinaries
) -> Iterator[Callable[..., KubeApiserver]]:
    """A factory for private API servers, which the test can kill or pause: `server = fresh_kube_apiserver()`.

    Pass `encryption_config=FILE` to enable encryption at rest.
    """
    with contextlib.ExitStack() as stack:
        yield lambda **options: stack.enter_context(_run_server(kube_apiserver_program, kube_etcd, **options))


@pytest.fixture
def kube_namespace(kube_apiserver: KubeApiserver) -> str:
    """A new namespace in `kube_apiserver`."""
    return kube_apiserver.make_namespace(f"test-{uuid.uuid4().hex[:12]}")


@pytest.fixture(scope="session")
def kube_programs() -> Path:
    """A directory with a kube-apiserver and its kube-controller-manager."""
    return _find_programs(envtest.MINOR)


@pytest.fixture(scope="session")
def older_kube_programs() -> Path:
    """Like `kube_programs`, for the oldest release."""
    return _find_programs(envtest.OLDEST_MINOR)


@pytest.fixture(scope="module")
def kube_cluster(kube_programs: Path, kube_etcd: EtcdBinaries) -> Iterator[KubeApiserver]:
    """A shared API server with controllers. Use a separate namespace, and do not stop the server."""
    with _run_cluster(kube_programs, kube_etcd) as server:
        yield server


@pytest.fixture
def fresh_kube_cluster(kube_programs: Path, kube_etcd: EtcdBinaries) -> Iterator[Callable[..., KubeApiserver]]:
    """A factory for private API servers with controllers. It accepts a directory such as `older_kube_programs`."""
    with contextlib.ExitStack() as stack:
        yield lambda programs=kube_programs: stack.enter_context(_run_cluster(programs, kube_etcd))


def _find_programs(minor: str) -> Path:
    reason = f"kube-apiserver {minor} is not installed: run `make tools SUITE=kubernetes`"
    return envtest.find(os.environ, minor) or skip_for_missing_program(reason)


@contextlib.contextmanager
def _run_cluster(programs: Path, etcd_binaries: EtcdBinaries) -> Iterator[KubeApiserver]:
    with (
        _run_server(programs / envtest.API_SERVER, etcd_binaries, has_controllers=True) as server,
        KubeControllers(server, program=programs / envtest.CONTROLLER_MANAGER),
    ):
        yield server


@contextlib.contextmanager
def _run_server(program: Path, etcd_binaries: EtcdBinaries, **options: Any) -> Iterator[KubeApiserver]:
    with (
        tempfile.TemporaryDirectory(prefix="etcd-dr-test-", ignore_cleanup_errors=True) as directory,
        KubeApiserver(Path(directory), program=program, etcd_binaries=etcd_binaries, **options) as server,
    ):
        yield server
