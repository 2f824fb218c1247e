"""The archive on a machine that has a C library, busybox, and nothing else: no Python, no etcd, no network."""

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

_OWN_NAMESPACES = ("unshare", "--mount", "--net", "--pid", "--fork", "--kill-child")

pytestmark = [
    pytest.mark.slow,
    pytest.mark.timeout(900),
    pytest.mark.skipif(
        subprocess.run([*_OWN_NAMESPACES, "true"], capture_output=True, check=False).returncode != 0,
        reason="this user may not make a machine that is empty: mount and network namespaces",
    ),
]

_HOME = f"opt/{archive.NAME}"
# $1 is the root of the machine. Nobody can write to the archive there.
_ENTER = f"""\
set -eu
mount --make-rprivate /
mount --bind "$1/{_HOME}" "$1/{_HOME}"
mount -o remount,bind,ro "$1/{_HOME}"
mount --rbind /dev "$1/dev"
mount -t proc proc "$1/proc"
chroot "$1" /bin/busybox --install -s /bin
ln -s "/{_HOME}/bin/etcd-dr" "$1/bin/etcd-dr"
chroot "$1" /{_HOME}/python/bin/python3 -I /story.py
chroot "$1" /{_HOME}/python/bin/python3 -I /open_cloud_stores.py > "$1/tmp/cloud-hosts"
"""
# What a person types, for a cluster that the archive's own etcd makes; it prints the answer of each command.
_STORY = """\
import fcntl, json, os, socket, struct, subprocess, sys, time
from pathlib import Path
from etcd_dr.adapters.context import SystemClock
from etcd_dr.adapters.etcd.client import GrpcEtcdConnector
from etcd_dr.adapters.etcd_programs import InstalledPrograms
from etcd_dr.adapters.local_cluster import LocalCluster, ephemeral_member_flags
from etcd_dr.config.connections import EtcdSection

with socket.socket() as any_socket:
    fcntl.ioctl(any_socket, 0x8914, struct.pack("16sh14x", b"lo", 0x41))  # SIOCSIFFLAGS: lo is up, and there is no other
home, work, answers = Path(sys.prefix).parent, Path("/tmp"), {}


def call(*words, **options):
    command, environment = ["etcd-dr", *words, "-o", "json"], {"PATH": "/bin"}
    done = subprocess.run(command, cwd=work, env=environment, stdout=subprocess.PIPE, text=True, check=True, **options)
    answers[" ".join(words[:2])] = json.loads(done.stdout)
    return done.stdout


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
    ends = time.monotonic() + 60
    while True:
        try:
            call("health")
            break
        except subprocess.CalledProcessError:  # members may be slow right after their start
            if time.monotonic() > ends:
                raise
print(json.dumps(answers))
"""


def test_cluster_is_brought_back_on_a_machine_that_has_nothing(
    etcd_binaries: EtcdBinaries, stock_program: Callable[[str], Path], tmp_path: Path
) -> None:
    """A snapshot over mutual TLS, its proof, and the way back from the loss of all members: with what the archive brings."""
    packed = archive.build(tmp_path, os.environ, etcd=etcd_binaries.etcd.parent, level=1)
    machine = _empty_machine(tmp_path / "machine", busybox=stock_program("busybox"))
    subprocess.run(["tar", "-x", "-C", machine / "opt", "-f", packed], check=True)
    (machine / "story.py").write_text(_STORY)
    shutil.copy(Path(__file__).with_name("open_cloud_stores.py"), machine)
    command = [*_OWN_NAMESPACES, "sh", "-c", _ENTER, "sh", machine]

    done = subprocess.run(command, capture_output=True, text=True, env={}, check=False)

    assert done.returncode == 0, done.stderr[-4000:]
    answers: dict[str, Any] = json.loads(done.stdout)
    assert answers["version"]["version"] == __version__
    assert "missing" not in answers["version"]["libraries"].values()
    assert answers["recover plan"]["chosen"]["way"] == "restore"
    assert answers["recover run"]["report"]["verification"]["is_as_predicted"] is True
    assert (machine / "tmp" / "cloud-hosts").read_text().split() == ["azure.invalid", "gcs.invalid"]


def _empty_machine(root: Path, *, busybox: Path) -> Path:
    """Make the root of a machine with a C library and busybox."""
    for name in ("bin", "dev", "proc", "opt", "tmp"):
        (root / name).mkdir(parents=True)
    (root / "tmp").chmod(0o1777)
    libraries = shared_libraries([Path(sys.executable)])
    needed = {place: file for place, file in libraries.items() if GLIBC_LIBRARY.match(file.name)}
    [libc] = (path for path in needed.values() if path.name == "libc.so.6")
    beside = {str(path): path for path in libc.parent.iterdir() if GLIBC_LIBRARY.match(path.name)}
    for place, file in {"/bin/busybox": busybox, **needed, **beside}.items():
        copied = root / place.lstrip("/")
        copied.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(file, copied)
    return root
