"""A node of the systemd platform controls the static pod of kube-apiserver, if that uses the node's etcd."""

from __future__ import annotations

import os
import shutil
from pathlib import Path

import pytest

from real.peers.stub_node import StubNode

_RECOVERY = {"recovery_id": "r1", "deadline": 60}
_SYSTEMCTL = """\
case $* in
  show*etcd.service) printf '%s\\n' LoadState=loaded ActiveState=inactive MainPID=0 \\
    'ExecStart={{ path={etcd} ; argv[]={etcd} --data-dir={data} ; ignore_errors=no }}' ;;
  show*kubelet.service) printf '%s\\n' LoadState=loaded ActiveState=inactive ;;
  show*) echo LoadState=not-found ;;
esac"""


def create_node(directory: Path, etcd_servers: str) -> StubNode:
    node = StubNode(directory, "env", f"PATH=BIN:{os.environ['PATH']}", "sh")
    shutil.copy("/bin/true", node.bin / "etcd")
    node.stub_program("systemctl", _SYSTEMCTL.format(etcd=node.bin / "etcd", data=node.data))
    node.stub_program("crictl", "true")
    # The program's usual name would match the processes of other tests.
    node.write_manifest(
        "kube-apiserver.yaml", ["stub-apiserver", f"--etcd-servers={etcd_servers}"], pod="kube-apiserver"
    )
    return node


@pytest.mark.parametrize(("port", "writers"), [(2379, ("kube-apiserver",)), (2479, ())])
def test_stops_only_an_api_server_that_uses_the_member(tmp_path: Path, port: int, writers: tuple[str, ...]) -> None:
    files = create_node(tmp_path, f"http://127.0.0.1:{port}")
    node = files.systemd_node()

    assert (node.examine_setup(deadline=60).kubelet is not None) is bool(writers)
    assert node.fence_writers(**_RECOVERY) == writers
    assert node.fence_writers(**_RECOVERY) == writers
    assert tuple(node.inspect(deadline=60).writers) == writers
    assert (files.manifests / "kube-apiserver.yaml").exists() is not bool(writers)


def test_finds_a_manifest_that_was_moved_manually(tmp_path: Path) -> None:
    files = create_node(tmp_path, "http://127.0.0.1:2379")
    moved = (files.manifests / "kube-apiserver.yaml").rename(files.manifests.parent / "kube-apiserver.yaml")

    report = files.systemd_node().examine_setup(deadline=60)

    assert report.misplaced_manifests["kube-apiserver.yaml"][0] == str(moved)
    assert not report.misplaced_etcd_manifests


@pytest.mark.parametrize(("host", "is_separate"), [("192.0.2.77", True), ("127.0.0.1", False)])
def test_distinguishes_a_separate_api_server_from_a_lost_member(tmp_path: Path, host: str, is_separate: bool) -> None:
    files = create_node(tmp_path, f"https://{host}:2379")
    files.stub_program("systemctl", "echo LoadState=not-found")

    for node in (files.node(), files.systemd_node()):
        assert node.inspect(deadline=60).is_api_server_only is is_separate
