"""Fixtures for real kubeadm nodes."""

from __future__ import annotations

import contextlib
import os
import tempfile
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from real.kubeadm import pods
from real.kubeadm.cluster import KubeadmCluster
from real.kubeadm.machines import Network
from real.kubeadm.protected import ProtectedCluster
from real.kubeadm.store import ExternalS3Server
from real.peers.local_cluster import EtcdBinaries
from skips import skip_for_missing_program
from tools import kubeadm
from tools.image_archive import build_archive_from_checkout

if TYPE_CHECKING:
    # This module reads the README and the tutorials, which would make them inputs of every suite.
    from real.kubeadm.sites import KubeadmSite, Site, SystemdSite


def kubeadm_skip_reason() -> str:
    """Return the reason why nodes cannot be started, or an empty string if they can."""
    if reason := kubeadm.missing_requirement(os.environ):
        return reason
    if kubeadm.find(os.environ) is None:
        return "the kubeadm node image is missing: run `make tools SUITE=cluster` (once for all clones)"
    return ""


@pytest.fixture(scope="session")
def kubeadm_assets() -> kubeadm.KubeadmAssets:
    """The Kubernetes programs and the node image."""
    if reason := kubeadm_skip_reason():
        skip_for_missing_program(reason)
    return kubeadm.find(os.environ)


@contextlib.contextmanager
def _network() -> Iterator[Network]:
    with (
        tempfile.TemporaryDirectory(prefix="etcd-dr-test-", ignore_cleanup_errors=True) as directory,
        Network(Path(directory)) as network,
    ):
        yield network


def _cluster(network: Network, kit: kubeadm.KubeadmAssets, etcd: EtcdBinaries, *, size: int) -> KubeadmCluster:
    cluster = KubeadmCluster(network, kit=kit, etcd=etcd)
    cluster.init("cp1")
    for number in range(2, size + 1):
        cluster.join(f"cp{number}")
    return cluster


@pytest.fixture
def kubeadm_cluster(
    kubeadm_assets: kubeadm.KubeadmAssets, kube_etcd: EtcdBinaries
) -> Iterator[Callable[[int], KubeadmCluster]]:
    """Return a function that creates a cluster with this number of nodes. Each node takes about 30 seconds."""
    with _network() as network:
        yield lambda size: _cluster(network, kubeadm_assets, kube_etcd, size=size)


@pytest.fixture(scope="session")
def release_archive(
    kubeadm_assets: kubeadm.KubeadmAssets, kube_etcd: EtcdBinaries, tmp_path_factory: pytest.TempPathFactory
) -> Path:
    """The archive that users install, built from this checkout."""
    programs = [path for path in (kube_etcd.etcd, kube_etcd.etcdctl, kube_etcd.etcdutl) if path is not None]
    return build_archive_from_checkout(tmp_path_factory.mktemp("release"), environ=os.environ, etcd=programs)


@pytest.fixture(scope="session")
def open_site(
    kubeadm_assets: kubeadm.KubeadmAssets,
    kube_etcd: EtcdBinaries,
    release_archive: Path,
    stock_program: Callable[[str], Path],
) -> Callable[..., contextlib.AbstractContextManager[Site]]:
    """Return a context manager for a KubeadmSite or SystemdSite with this number of nodes."""

    @contextlib.contextmanager
    def create(site_type: type[KubeadmSite | SystemdSite], size: int) -> Iterator[Site]:
        with _network() as network, ExternalS3Server(network.directory / "store", network) as store:
            site = site_type(network, store, kit=kubeadm_assets, archive=release_archive, zstd=stock_program("zstd"))
            with site.cleanup:
                site.create(size, kube_etcd)
                yield site

    return create


@pytest.fixture
def make_site(open_site: Callable[..., contextlib.AbstractContextManager[Site]]) -> Iterator[Callable[..., Site]]:
    """Create one KubeadmSite or SystemdSite with this number of nodes."""
    with contextlib.ExitStack() as stack:
        yield lambda site_type, size: stack.enter_context(open_site(site_type, size))


@contextlib.contextmanager
def protected(
    size: int, *, kit: kubeadm.KubeadmAssets, etcd: EtcdBinaries, helm: Path, cron: str = "* * * * *"
) -> Iterator[ProtectedCluster]:
    """Yield a cluster that has the chart installed and uses an external S3 server."""
    with _network() as network, ExternalS3Server(network.directory / "store", network) as store:
        cluster = ProtectedCluster(_cluster(network, kit, etcd, size=size), store, helm=helm, etcd=etcd)
        cluster.install(cron=cron)
        yield cluster


@pytest.fixture(scope="session")
def _protected(
    kubeadm_assets: kubeadm.KubeadmAssets, kube_etcd: EtcdBinaries, stock_program: Callable[[str], Path]
) -> Callable[..., contextlib.AbstractContextManager[ProtectedCluster]]:
    return partial(protected, kit=kubeadm_assets, etcd=kube_etcd, helm=stock_program("helm"))


@pytest.fixture
def protected_cluster(
    _protected: Callable[..., contextlib.AbstractContextManager[ProtectedCluster]],
) -> Iterator[Callable[..., ProtectedCluster]]:
    """Return a function that creates a cluster with the chart installed: `protected_cluster(1, cron="@yearly")`."""
    with contextlib.ExitStack() as stack:
        yield lambda size, **settings: stack.enter_context(_protected(size, **settings))


class _ReusableCluster:
    """A three-node cluster that is recreated only if the previous test did not leave it healthy."""

    def __init__(self, make: Callable[[int], contextlib.AbstractContextManager[ProtectedCluster]]) -> None:
        self.stack = contextlib.ExitStack()
        self._make = make
        self._cluster: ProtectedCluster | None = None

    def acquire(self) -> ProtectedCluster:
        if self._cluster is None or not self._cluster.is_healthy:
            self.stack.close()
            self._cluster = self.stack.enter_context(self._make(3))
        self._cluster.is_healthy = False
        return self._cluster


@pytest.fixture(scope="module")
def _reusable_cluster(
    _protected: Callable[[int], contextlib.AbstractContextManager[ProtectedCluster]],
) -> Iterator[_ReusableCluster]:
    reusable = _ReusableCluster(_protected)
    with reusable.stack:
        yield reusable


@pytest.fixture
def three_nodes(_reusable_cluster: _ReusableCluster) -> ProtectedCluster:
    """Three nodes with the chart installed.

    If a test ends with `wait_until_healthy`, the next test in the same file reuses the nodes.
    """
    return _reusable_cluster.acquire()


@pytest.fixture(scope="module")
def pods_node(kubeadm_assets: kubeadm.KubeadmAssets, kube_etcd: EtcdBinaries) -> Iterator[KubeadmCluster]:
    """One node that the tests of a file share. Each test uses its own namespace."""
    with _network() as network:
        yield pods.node_for_pods(network, kit=kubeadm_assets, etcd=kube_etcd)


@pytest.fixture
def pods_set(
    pods_node: KubeadmCluster, kube_etcd: EtcdBinaries, tmp_path: Path
) -> Iterator[Callable[..., pods.EtcdStatefulSet]]:
    """Return a function that starts an etcd StatefulSet and a writing client: `pods_set(reclaim="Delete")`."""
    with contextlib.ExitStack() as stack:
        yield lambda **settings: stack.enter_context(
            pods.EtcdStatefulSet(pods_node, tmp_path, etcd=kube_etcd, **settings)
        )
