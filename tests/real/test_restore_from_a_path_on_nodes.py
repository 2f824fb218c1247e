"""kubeadm clusters that have never seen etcd-dr are restored from what an etcdctl cron job has saved."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from real.kubeadm.production import ProductionSite
from real.kubeadm.sites import KubeadmSite

pytestmark = pytest.mark.timeout(2400)

_PKI = "/etc/kubernetes/pki/etcd"


class PlainSite(ProductionSite):
    """The API server needs no files other than those in `pki`."""

    def configure(self) -> None:
        self.cluster.settings = {"controlPlaneEndpoint": ""}


def save_with_etcdctl(site: KubeadmSite) -> Path:
    """Save a snapshot in the usual way: in etcd's pod, whose only writable volume is the data directory."""
    tls = [f"--cacert={_PKI}/ca.crt", f"--cert={_PKI}/server.crt", f"--key={_PKI}/server.key"]
    save = ["etcdctl", *tls, "snapshot", "save", "/var/lib/etcd/snapshot.db"]
    site.cluster.kubectl("-n", "kube-system", "exec", "etcd-cp1", "--", *save)
    return site.machines[0].disk / "var/lib/etcd/snapshot.db"


@pytest.mark.suite("restore")
def test_one_command_restores_an_etcdctl_file_on_three_nodes(make_site: Callable[..., KubeadmSite]) -> None:
    site = make_site(KubeadmSite, 3)
    site.cluster.kubectl("create", "configmap", "kept", "--from-literal=word=before")
    file = save_with_etcdctl(site)
    content = file.read_bytes()
    site.destroy_etcd_data()
    site.install(site.machines[0])

    result = site.node_user().run_in_terminal("etcd-dr restore /var/lib/etcd/snapshot.db")

    assert result.status == 0, result.output
    assert "a test pod ran on" in result.output
    assert "etcd-dr docs schedule-backups" in result.output
    assert site.cluster.get_json("configmap", "kept")["data"] == {"word": "before"}
    site.cluster.wait_until_pods_run()
    assert file.read_bytes() == content


@pytest.mark.suite("reprovision")
@pytest.mark.parametrize(
    ("site_type", "files"),
    [(ProductionSite, "-C / etc/kubernetes"), (PlainSite, "-C /etc/kubernetes pki")],
    ids=["all of /etc/kubernetes", "only pki"],
)
def test_blank_machine_gets_the_keys_from_the_archive(
    make_site: Callable[..., ProductionSite], site_type: type[ProductionSite], files: str
) -> None:
    site = make_site(site_type, 1)
    save_with_etcdctl(site)
    old = site.machines[0]
    old.run("sh", "-c", f"tar -czf /root/backup.tar.gz -C /var/lib/etcd snapshot.db {files}")
    archive = site.network.directory / "backup.tar.gz"
    archive.write_bytes((old.disk / "root/backup.tar.gz").read_bytes())
    flags = site.replace_machines(["cp1"], {"cp1": 1})
    root = site.install(site.machines[0])
    root.copy_in(archive)

    result = root.run_in_terminal(f"etcd-dr restore backup.tar.gz {flags}")

    assert result.status == 0, result.output
    site.assert_has_old_data()
    for uses_token in (False, True):
        assert site.with_old_credentials("get", "configmaps", uses_token=uses_token).returncode == 0
