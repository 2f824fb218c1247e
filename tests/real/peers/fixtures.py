"""Fixtures for real servers and programs. They are available to all tests, and start only on request.

- `etcd_binaries` selects the etcd version for clusters and tools. The default is the newest 3.5. A test marked
  `every_etcd` runs once per installed version. The other versions belong to the `etcd-*` suites.
- Each worker has its own shared servers, and all tests in a file run on one worker (see the Makefile). A test that
  damages a server starts its own with `fresh_cluster` or `fresh_s3`.
- A shared cluster stops after its test file. Starting a cluster takes a second, which is less CPU time than an idle
  cluster uses in half a minute.
- If a program is missing, the test is skipped with installation instructions.
"""

from __future__ import annotations

import contextlib
import functools
import os
import tempfile
import uuid
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from etcd_dr.errors import ToolMissing
from real.peers.control_planes import RunningControlPlane, local_plane, static_pod_plane, systemd_plane
from real.peers.etcd_tools import StockTools
from real.peers.load_writer import LoadWriter
from real.peers.local_cluster import (
    ClusterSettings,
    EtcdBinaries,
    LocalCluster,
    find_etcd_binaries,
    preferred_etcd_binaries,
)
from real.peers.minio import MinioS3
from real.peers.rclone import RcloneS3
from real.peers.sshd import SshdProgram, find_sshd
from real.peers.sshd import sshd_skip_reason as why_no_sshd
from real.peers.tcp_proxy import TcpProxy
from real.peers.weed import WeedS3
from real.programs import require_program
from skips import skip_for_missing_program

_NO_ETCD = "etcd is not installed: run `make tools`, or list its directories in ETCD_DR_TEST_ETCD_DIRS"


@functools.cache
def _installed_etcd() -> dict[str, EtcdBinaries]:
    return {binaries.version: binaries for binaries in find_etcd_binaries(os.environ)}


@functools.cache
def _preferred_version() -> str | None:
    try:
        return preferred_etcd_binaries(os.environ).version
    except ToolMissing:
        return None


def _marks_for_version(version: str) -> list[pytest.MarkDecorator]:
    if version == _preferred_version():
        return []
    return [pytest.mark.suite("etcd-old" if _installed_etcd()[version].release < (3, 6) else "etcd-new")]


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line(
        "markers", "every_etcd: runs once for each installed etcd version, not only for the newest 3.5"
    )


@pytest.hookimpl(trylast=True)  # The suite of the version overrides the suites of other parameters.
def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    if "etcd_binaries" not in metafunc.fixturenames:
        return
    preferred = _preferred_version()
    versions = [] if preferred is None else [preferred]
    marker = metafunc.definition.get_closest_marker("every_etcd")
    if marker is not None:
        before = marker.kwargs.get("before", (99,))
        versions = [version for version, binaries in _installed_etcd().items() if binaries.release < before]
    params: list[Any] = [
        pytest.param(version, id=f"etcd-{version}", marks=_marks_for_version(version)) for version in versions
    ]
    absent = pytest.param(None, id="no-etcd", marks=pytest.mark.skip(reason=_NO_ETCD))
    metafunc.parametrize("etcd_binaries", params or [absent], indirect=True, scope="session")


@pytest.fixture(scope="session")
def etcd_binaries(request: pytest.FixtureRequest) -> EtcdBinaries:
    """The etcd programs of the version under test."""
    return _installed_etcd()[request.param]


@pytest.fixture(scope="session")
def stock_tools(etcd_binaries: EtcdBinaries) -> StockTools:
    """The upstream etcdctl and etcdutl, in the same version as the members."""
    return StockTools(etcd_binaries)


@pytest.fixture(scope="session")
def stock_program() -> Callable[[str], Path]:
    """Find a third-party program in the tools directory or on PATH, for example `stock_program("age")`."""
    return require_program


@pytest.fixture(scope="module")
def _cluster_of_file(request: pytest.FixtureRequest, etcd_binaries: EtcdBinaries) -> Iterator[LocalCluster]:
    settings = ClusterSettings(size=getattr(request.module, "MEMBERS", 3))
    with (
        _scratch_directory() as directory,
        LocalCluster(directory, binaries=etcd_binaries, settings=settings) as cluster,
    ):
        yield cluster


@pytest.fixture
def shared_cluster(_cluster_of_file: LocalCluster) -> LocalCluster:
    """Three healthy members with mutual TLS, shared by the tests in a file. Use unique keys, and undo other changes.

    Set `MEMBERS = 1` in the test file to get a single member, which avoids leader elections.
    """
    _cluster_of_file.start()
    _cluster_of_file.wait_until_healthy()
    return _cluster_of_file


@pytest.fixture
def fresh_cluster(etcd_binaries: EtcdBinaries) -> Iterator[Callable[..., LocalCluster]]:
    """Start dedicated clusters with `ClusterSettings` fields, for example `fresh_cluster(size=1)`."""
    with contextlib.ExitStack() as stack:

        def start(**settings: Any) -> LocalCluster:
            directory = stack.enter_context(_scratch_directory())
            cluster = LocalCluster(directory, binaries=etcd_binaries, settings=ClusterSettings(**settings))
            return stack.enter_context(cluster)

        yield start


@pytest.fixture(scope="class")
def cluster_of_class(etcd_binaries: EtcdBinaries) -> Iterator[LocalCluster]:
    """Three members for the tests of one class, whose own fixtures can put the cluster into any state."""
    with _scratch_directory() as directory, LocalCluster(directory, binaries=etcd_binaries) as cluster:
        yield cluster


@pytest.fixture
def load_writer() -> Iterator[Callable[..., LoadWriter]]:
    """Write into a cluster until the test ends: `load = load_writer(cluster, seed=1)`, then `load.wait_for(200)`."""
    with contextlib.ExitStack() as stack:
        yield lambda cluster, **options: stack.enter_context(LoadWriter(cluster, **options))


@pytest.fixture(scope="session")
def s3_server() -> Iterator[WeedS3]:
    """A shared SeaweedFS server. Each test creates its own bucket, usually with `s3_bucket`."""
    with _scratch_directory() as directory, WeedS3(directory) as server:
        yield server


@pytest.fixture
def fresh_s3() -> Iterator[Callable[..., WeedS3]]:
    """Start dedicated S3 servers, for tests that kill the server or need TLS: `fresh_s3(tls=...)`."""
    with contextlib.ExitStack() as stack:

        def start(**options: Any) -> WeedS3:
            return stack.enter_context(WeedS3(stack.enter_context(_scratch_directory()), **options))

        yield start


@pytest.fixture
def s3_bucket(s3_server: WeedS3) -> str:
    """The name of a new, empty bucket in `s3_server`."""
    return s3_server.make_bucket(f"test-{uuid.uuid4().hex[:12]}")


@pytest.fixture(scope="module")
def minio_server(stock_program: Callable[[str], Path]) -> Iterator[MinioS3]:
    with _scratch_directory() as directory, MinioS3(directory, stock_program("minio")) as server:
        yield server


@pytest.fixture(scope="session")
def rclone_server() -> Iterator[RcloneS3]:
    """A real S3 server that silently ignores If-None-Match."""
    with _scratch_directory() as directory, RcloneS3(directory) as server:
        yield server


@pytest.fixture
def tcp_proxy() -> Iterator[Callable[[int], TcpProxy]]:
    """Start fault-injecting proxies for loopback ports: `proxy = tcp_proxy(member.settings.client_port)`."""
    with contextlib.ExitStack() as stack:
        yield lambda target_port: stack.enter_context(TcpProxy(target_port))


@pytest.fixture
def local_control_plane(fresh_cluster: Callable[..., LocalCluster]) -> Iterator[Callable[..., RunningControlPlane]]:
    """Start dedicated control planes of local processes: `local_control_plane(size=3)`."""
    with contextlib.ExitStack() as stack:
        yield lambda **settings: stack.enter_context(local_plane(fresh_cluster(**settings)))


@pytest.fixture(scope="session")
def sshd_program() -> SshdProgram:
    """A real ssh server, to be started with `real.peers.sshd.Sshd`."""
    program = find_sshd(os.environ)
    skip_reason = why_no_sshd(os.environ)
    if program is None or skip_reason:
        skip_for_missing_program(skip_reason)
    return program


@pytest.fixture
def static_pod_control_plane(
    fresh_cluster: Callable[..., LocalCluster], sshd_program: SshdProgram
) -> Iterator[Callable[..., RunningControlPlane]]:
    """Start control planes of static pods, reached through a real sshd: `static_pod_control_plane(size=3)`."""
    with contextlib.ExitStack() as stack:
        yield lambda **settings: stack.enter_context(static_pod_plane(fresh_cluster(**settings), sshd_program))


@pytest.fixture
def systemd_control_plane(
    fresh_cluster: Callable[..., LocalCluster], sshd_program: SshdProgram
) -> Iterator[Callable[..., RunningControlPlane]]:
    """Start control planes of systemd units, reached through a real sshd: `systemd_control_plane(size=3)`."""
    with contextlib.ExitStack() as stack:
        yield lambda **settings: stack.enter_context(systemd_plane(fresh_cluster(**settings), sshd_program))


@contextlib.contextmanager
def _scratch_directory() -> Iterator[Path]:
    """Yield a directory that is deleted on exit. A member uses 130 MB, and pytest keeps `tmp_path` for three runs."""
    with tempfile.TemporaryDirectory(prefix="etcd-dr-test-", ignore_cleanup_errors=True) as directory:
        yield Path(directory)
