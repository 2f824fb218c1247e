"""Runs every command of the StatefulSet tutorial, as written, against a real StatefulSet on a kubeadm node."""

from __future__ import annotations

import json
import os
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from real.kubeadm.machines import Network
from real.kubeadm.pods import EtcdStatefulSet, node_for_pods
from real.kubeadm.store import ExternalS3Server
from real.peers.local_cluster import EtcdBinaries
from real.tutorials import Tutorial
from real.workstation import IMAGE, Workstation
from tools.image_archive import build_from_checkout
from tools.kubeadm import KubeadmAssets

pytestmark = [pytest.mark.suite("tutorials"), pytest.mark.timeout(1800)]

# This fails at collection if the page has a block that is not named here, even if the test itself is skipped.
TUTORIAL = Tutorial(
    "pods.md",
    "list members",
    "create key",
    "store credentials",
    "find secrets",
    "write values",
    "install chart",
    "list snapshots",
    "drill",
    "dry run",
)


@pytest.fixture
def statefulset(kubeadm_assets: KubeadmAssets, kube_etcd: EtcdBinaries, tmp_path: Path) -> Iterator[EtcdStatefulSet]:
    """The StatefulSet apisix/etcd. It has its own node, because other tests install a release with the same name."""
    with (
        tempfile.TemporaryDirectory(prefix="etcd-dr-test-", ignore_cleanup_errors=True) as directory,
        Network(Path(directory)) as network,
    ):
        cluster = node_for_pods(network, kit=kubeadm_assets, etcd=kube_etcd)
        with EtcdStatefulSet(cluster, tmp_path, etcd=kube_etcd, namespace="apisix") as etcd:
            yield etcd


@pytest.fixture
def workstation(
    statefulset: EtcdStatefulSet,
    kubeadm_assets: KubeadmAssets,
    kube_etcd: EtcdBinaries,
    stock_program: Callable[[str], Path],
    tmp_path: Path,
) -> Iterator[Workstation]:
    """A workstation that meets the tutorial's prerequisites."""
    cluster = statefulset.cluster
    image = build_from_checkout(tmp_path / "image.tar", name=IMAGE, environ=os.environ, etcd=cluster.drill_programs)
    cluster.import_image("cp1", image)
    with ExternalS3Server(tmp_path / "s3", cluster.network) as store:
        workstation = Workstation(tmp_path / "home", etcd=kube_etcd, store=store, command_prefix=cluster.network.enter)
        workstation.environment["KUBECONFIG"] = str(cluster.kubeconfig())
        # The node cannot pull the default image of the utility pods, so use the alternative that the tutorial gives.
        workstation.environment["ETCD_DR_PODS_UTILITY_IMAGE"] = IMAGE
        workstation.add_program("kubectl", f'exec {kubeadm_assets.programs / "kubectl"} "$@"')
        # The tutorial's bucket is at AWS, so the operator's pod needs the test server's address.
        add_endpoint = f'[ "$1" != install ] || set -- "$@" --set env.AWS_ENDPOINT_URL={store.endpoint}'
        workstation.add_program("helm", f'{add_endpoint}\nexec {stock_program("helm")} "$@"')
        yield workstation


def pod_identities(statefulset: EtcdStatefulSet) -> list[tuple[str, int]]:
    """Return the UID and the restart count of each etcd pod."""
    pods = statefulset.get("pods", *statefulset.pods)["items"]
    return [(pod["metadata"]["uid"], pod["status"]["containerStatuses"][0]["restartCount"]) for pod in pods]


def test_tutorial_ends_with_a_restorable_snapshot_and_does_not_disturb_etcd(
    statefulset: EtcdStatefulSet, workstation: Workstation
) -> None:
    pods_before = pod_identities(statefulset)

    TUTORIAL.follow(workstation.run, before={})

    listing = workstation.run("kubectl -n kube-system exec deployment/etcd-dr -- etcd-dr snapshot list -o json")
    assert "restorable" in [snapshot["level"] for snapshot in json.loads(listing)["snapshots"]]
    assert pod_identities(statefulset) == pods_before
    assert statefulset.client.missing(statefulset.client.acknowledged) == []
