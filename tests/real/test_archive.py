"""Runs the release archive in a chroot that has only glibc and BusyBox, without Python, etcd or network access."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from etcd_dr import __version__
from real.peers.local_cluster import EtcdBinaries
from tools import archive
from tools.container_image import shared_libraries
from tools.relocatable_python import GLIBC_LIBRARY

_UNSHARE = ("unshare", "--mount", "--net", "--pid", "--fork", "--kill-child")

pytestmark = [
    pytest.mark.suite("release"),
    pytest.mark.timeout(1800),
    pytest.mark.skipif(
        subprocess.run([*_UNSHARE, "true"], capture_output=True, check=False).returncode != 0,
        reason="requires permission to create mount and network namespaces",
    ),
]

_INSTALL_DIR = f"opt/{archive.NAME}"
# $1 is the root directory. The extracted archive is mounted read-only.
_CHROOT_SCRIPT = f"""\
set -eu
mount --make-rprivate /
mount --bind "$1/{_INSTALL_DIR}" "$1/{_INSTALL_DIR}"
mount -o remount,bind,ro "$1/{_INSTALL_DIR}"
mount --rbind /dev "$1/dev"
mount -t proc proc "$1/proc"
chroot "$1" /bin/busybox --install -s /bin
ln -s "/{_INSTALL_DIR}/bin/etcd-dr" "$1/bin/etcd-dr"
chroot "$1" /{_INSTALL_DIR}/python/bin/python3 -I /recover.py
chroot "$1" /{_INSTALL_DIR}/python/bin/python3 -I /open_cloud_stores.py > "$1/tmp/cloud-hosts"
"""
# Starts a cluster with the bundled etcd, backs it up, wipes it and recovers it. Prints the output of each command.
_RECOVERY_SCRIPT = """\
import fcntl, json, os, socket, struct, subprocess, sys, time
from pathlib import Path
from etcd_dr.adapters.context import SystemClock
from etcd_dr.adapters.etcd.client import GrpcEtcdConnector
from etcd_dr.adapters.etcd_programs import InstalledPrograms
from etcd_dr.adapters.local_cluster.cluster import LocalCluster, ephemeral_member_flags
from etcd_dr.config.connections import EtcdSection

with socket.socket() as any_socket:
    fcntl.ioctl(any_socket, 0x8914, struct.pack("16sh14x", b"lo", 0x41))  # SIOCSIFFLAGS: enable the loopback interface
home = Path(sys.prefix).parent
work = Path("/tmp")
outputs = {}


def call(*arguments, **options):
    command, environment = ["etcd-dr", *arguments, "-o", "json"], {"PATH": "/bin"}
    result = subprocess.run(command, cwd=work, env=environment, stdout=subprocess.PIPE, text=True, check=True, **options)
    outputs[" ".join(arguments[:2])] = json.loads(result.stdout)
    return result.stdout


call("version", user=65534, group=65534, extra_groups=[])
program = InstalledPrograms([home / "etcd"]).find("etcd")[-1]
with LocalCluster(work, etcd=program.path, flags=ephemeral_member_flags(program.version)) as cluster:
    tls, nodes = cluster.client_tls, cluster.write_node_files(work / "nodes")
    etcd = {"endpoints": cluster.endpoints, "cacert": str(tls.ca), "cert": str(tls.certificate), "key": str(tls.key)}
    control_plane = {"platform": "local", "local": {"root": str(nodes)}}
    config = {
        "clusters": [{"name": "prod", "store": "here", "etcd": etcd, "control_plane": control_plane}],
        "stores": [{"name": "here", "directory": {"path": "/tmp/store"}}],
        "encryption": {"enabled": False},
        "state_dir": "/tmp/state",
    }
    (work / "store").mkdir()
    (work / "etcd-dr.yaml").write_text(json.dumps(config))
    connector = GrpcEtcdConnector(EtcdSection(**etcd), clock=SystemClock())
    connector.connect_admin(cluster.endpoints[0]).put(b"/registry/kept", b"value", deadline=60.0)
    call("snapshot", "save")
    call("snapshot", "verify", "--level", "consistent")
    for member in cluster.members:
        member.wipe()
    (work / "plan.json").write_text(call("recover", "plan"))
    call("recover", "run", "--plan", "plan.json", "--yes")
    deadline = time.monotonic() + 60
    while True:
        try:
            call("health")
            break
        except subprocess.CalledProcessError:  # members may be slow right after their start
            if time.monotonic() > deadline:
                raise
print(json.dumps(outputs))
"""


def test_archive_backs_up_and_recovers_a_cluster_without_other_software(
    etcd_binaries: EtcdBinaries, stock_program: Callable[[str], Path], tmp_path: Path
) -> None:
    tarball = archive.build(tmp_path, os.environ, etcd=etcd_binaries.etcd.parent, level=1)
    root = _create_minimal_root(tmp_path / "machine", busybox=stock_program("busybox"))
    subprocess.run(["tar", "-x", "-C", root / "opt", "-f", tarball], check=True)
    (root / "recover.py").write_text(_RECOVERY_SCRIPT)
    shutil.copy(Path(__file__).with_name("open_cloud_stores.py"), root)
    command = [*_UNSHARE, "sh", "-c", _CHROOT_SCRIPT, "sh", root]

    result = subprocess.run(command, capture_output=True, text=True, env={}, check=False)

    assert result.returncode == 0, result.stderr[-4000:]
    outputs: dict[str, Any] = json.loads(result.stdout)
    assert outputs["version"]["version"] == __version__
    assert "missing" not in outputs["version"]["libraries"].values()
    assert outputs["recover plan"]["chosen"]["way"] == "restore"
    assert outputs["recover run"]["report"]["verification"]["is_as_predicted"] is True
    assert (root / "tmp" / "cloud-hosts").read_text().split() == ["azure.invalid", "gcs.invalid"]


def _create_minimal_root(root: Path, *, busybox: Path) -> Path:
    """Create a root file system with glibc and BusyBox."""
    for name in ("bin", "dev", "proc", "opt", "tmp"):
        (root / name).mkdir(parents=True)
    (root / "tmp").chmod(0o1777)
    libraries = shared_libraries([Path(sys.executable)])
    needed = {destination: file for destination, file in libraries.items() if GLIBC_LIBRARY.match(file.name)}
    [libc] = (path for path in needed.values() if path.name == "libc.so.6")
    other_glibc_libraries = {str(path): path for path in libc.parent.iterdir() if GLIBC_LIBRARY.match(path.name)}
    for destination, file in {"/bin/busybox": busybox, **needed, **other_glibc_libraries}.items():
        copied = root / destination.lstrip("/")
        copied.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(file, copied)
    return root
