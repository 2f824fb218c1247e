"""A place where the README's commands run as they are written: with its paths and addresses, leaving nothing.

    with Room(directory, programs={"sudo": ...}) as room:
        room.done("etcd-dr watch /var/backups/etcd")
        room.file("/etc/etcd-dr/etcd-dr.yaml").read_text()

- Namespaces of its own lay a fresh layer over this machine's files: what is written to /etc, /opt, /run, /usr/local and /var
  is seen in the room alone, and goes with it. Root's home is a new one.
- Whatever a command has started there ends with it.
- `enter` are words before a command, such as those of a network that has the README's addresses.
"""

from __future__ import annotations

import io
import os
import shutil
import subprocess
import sys
import tarfile
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Self

import psutil
import zstandard

from cloud_environment import NO_CLOUD_ACCESS
from etcd_dr import __version__
from etcd_dr.adapters.local_cluster.certificates import LocalAuthority
from etcd_dr.adapters.programs import log_tail, start_child
from real.doc_blocks import code_blocks
from real.kubeadm.machines import Network, wait_for
from real.kubeadm.store import WeedBeside
from real.peers import crictl, kubelet, systemctl
from real.peers.control_planes import write_pod
from real.peers.local_cluster import EtcdBinaries

_README = Path(__file__).parents[2] / "README.md"
_PLAYED = "/opt/played"
HOME = "/opt/home"
PATH = f"{_PLAYED}:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
_FURNISH = f"""\
mount --make-rprivate /
mount -t proc proc /proc
mount -t tmpfs -o mode=755 room "$1"
for place in etc opt run usr/local var; do
  mkdir -p "$1/$place/new" "$1/$place/work"
  mount -t overlay -o "lowerdir=/$place,upperdir=$1/$place/new,workdir=$1/$place/work" room "/$place"
done
mkdir -p {_PLAYED} {HOME}
sed -i 's#^\\(root:.*\\):/root:#\\1:{HOME}:#' /etc/passwd
exec sleep infinity
"""

# A new block in the README needs a name here, and a test.
TRY_IT, INSTALL, PROTECT_WITH_HELM, CHECK_INSTALLATION, RESTORE = code_blocks(_README)


def why_not() -> str:
    """Say why there can be no such room here, empty where there can."""
    if os.geteuid() != 0:
        return "the README's commands want a file system and addresses of their own, which only root may make"
    lacking = [name for name in ("unshare", "nsenter", "ip") if shutil.which(name) is None]
    if lacking:
        return f"the README's namespaces need {', '.join(lacking)}: install util-linux and iproute2"
    apart = subprocess.run(["unshare", "--mount", "--net", "--pid", "--fork", "true"], capture_output=True, check=False)
    return apart.stderr.decode().strip()


class Room:
    """`programs` are scripts by their names, found before the machine's own."""

    def __init__(self, directory: Path, *, programs: Mapping[str, str], enter: Sequence[str] = ()) -> None:
        self.directory = directory / "room"
        self.environment = {"HOME": HOME, "LANG": "C.UTF-8", "PATH": PATH, "TERM": "dumb"}
        self._programs = programs
        self._enter = enter
        self._log = directory / "room.log"
        self._holder: subprocess.Popen[bytes] | None = None
        self._started: list[subprocess.Popen[bytes]] = []
        self._first = 0

    def __enter__(self) -> Self:
        self.directory.mkdir()
        apart = ["unshare", "--mount", "--pid", "--fork", "--kill-child", "sh", "-euc", _FURNISH, "sh", self.directory]
        self._holder = start_child([*self._enter, *apart], log=self._log)
        wait_for("a room for the README's commands", self._is_furnished, seconds=60)
        for name, script in self._programs.items():
            self._play(name, script)
        return self

    def __exit__(self, *_: object) -> None:
        assert self._holder is not None
        self._holder.kill()  # the kernel ends all others of its namespace
        for process in (self._holder, *self._started):
            process.wait()

    def file(self, path: str | Path) -> Path:
        """Return where a file of the room is found from outside."""
        return Path(f"/proc/{self._first}/root{path}")

    def command(self, script: str) -> list[str]:
        """Return the words that run a script in root's home in the room, up to the first command that fails."""
        return [*self._inside(), "bash", "-euo", "pipefail", "-c", f"cd\n{script}"]

    def start(self, *command: str | Path) -> None:
        """Start what goes on until the room ends."""
        self._started.append(start_child([*self._inside(), *command], log=self._log))

    def run(self, script: str) -> subprocess.CompletedProcess[str]:
        """Run commands as a person pastes them, whatever comes of it."""
        return subprocess.run(self.command(script), capture_output=True, text=True, check=False, timeout=300)

    def done(self, script: str) -> str:
        """Run commands that must succeed, and return what they printed."""
        ran = self.run(script)
        assert ran.returncode == 0, f"{script}\nexit status {ran.returncode}\n{ran.stdout}{ran.stderr}"
        return ran.stdout

    def wait_for(self, what: str, is_so: str) -> None:
        """Return once a command succeeds."""
        wait_for(what, lambda: self.run(is_so).returncode == 0, seconds=60)

    def _play(self, name: str, script: str) -> None:
        path = self.file(f"{_PLAYED}/{name}")
        path.write_text(f"#!/bin/sh\n{script}\n")
        path.chmod(0o755)

    def _inside(self) -> list[str]:
        assert self._first, "the room is not there yet"
        variables = [f"{name}={value}" for name, value in self.environment.items()]
        return ["nsenter", f"--target={self._first}", "--all", "env", "-i", *variables]

    def _is_furnished(self) -> bool:
        assert self._holder is not None
        assert self._holder.poll() is None, log_tail(self._log)
        for process in psutil.Process(self._holder.pid).children():
            if process.name() == "sleep":
                self._first = process.pid
        return bool(self._first)


_ADDRESS = "10.0.0.1"
_PKI = "/etc/kubernetes/pki/etcd"
_MANIFESTS = "/etc/kubernetes/manifests"
_KUBELET = "/var/lib/kubelet"
_ETCD = f"""\
--name=cp1 --data-dir=/var/lib/etcd --initial-cluster=cp1=https://{_ADDRESS}:2380
--listen-client-urls=https://127.0.0.1:2379,https://{_ADDRESS}:2379 --advertise-client-urls=https://{_ADDRESS}:2379
--listen-peer-urls=https://{_ADDRESS}:2380 --initial-advertise-peer-urls=https://{_ADDRESS}:2380
--cert-file={_PKI}/server.crt --key-file={_PKI}/server.key --client-cert-auth=true --trusted-ca-file={_PKI}/ca.crt
--peer-cert-file={_PKI}/server.crt --peer-key-file={_PKI}/server.key --peer-client-cert-auth=true
--peer-trusted-ca-file={_PKI}/ca.crt
"""
_ETCDCTL = f"""\
ETCDCTL_API=3 exec {{etcdctl}} --endpoints=https://{_ADDRESS}:2379 --cacert={_PKI}/ca.crt \\
  --cert={_PKI}/healthcheck-client.crt --key={_PKI}/healthcheck-client.key "$@"
"""
# Runs the unit that the systemd tutorial enables, and passes other commands to the kubelet. The lock makes a restarted
# operator wait until the previous one has exited.
_SYSTEMCTL = f"""\
start() {{
  flock --no-fork /run/etcd-dr.lock $(sed -n 's/^ExecStart=//p' /etc/systemd/system/etcd-dr.service) \\
    >> /var/log/etcd-dr 2>&1 &
  echo $! > /run/etcd-dr.pid
}}
case "$*" in
  daemon-reload) ;;
  "enable --now etcd-dr") start ;;
  "restart etcd-dr") kill "$(cat /run/etcd-dr.pid)" && start ;;
  *) exec {sys.executable} -I -S {systemctl.__file__} {_KUBELET}/systemd.sock systemctl "$@" ;;
esac
"""


@contextmanager
def control_plane_node(etcd: EtcdBinaries, *, zstd: Path) -> Iterator[Room]:
    """Yield a sandbox that is set up like a kubeadm node, with etcd running and the archive in root's home.

    etcd, its certificates and the S3 server are real. The kubelet, its runtime's crictl and systemctl are played.
    """
    programs = {
        "sudo": '[ "$1" != -E ] || shift\nexec "$@"',
        "zstd": f'exec {zstd} "$@"',
        "etcdctl": _ETCDCTL.format(etcdctl=etcd.etcdctl),
        "crictl": f'exec {sys.executable} -I -S {crictl.__file__} {_KUBELET} "$@"',
        "systemctl": _SYSTEMCTL,
    }
    with (
        tempfile.TemporaryDirectory(prefix="etcd-dr-test-", ignore_cleanup_errors=True) as name,
        Network(Path(name)) as network,
        WeedBeside(Path(name) / "store", network) as store,
        Room(Path(name), programs=programs, enter=network.enter) as room,
    ):
        network.run("ip", "address", "add", f"{_ADDRESS}/32", "dev", "lo")
        store.make_bucket("company-backups")
        room.environment |= {"AWS_ENDPOINT_URL": store.endpoint, **NO_CLOUD_ACCESS}
        _lay_archive(room.file(HOME), etcd)
        _start_etcd(room, etcd)
        yield room


def _lay_archive(home: Path, etcd: EtcdBinaries) -> None:
    """Write an archive that unpacks as the released one does; what is in that has tests of its own."""
    command = Path(sys.prefix) / "bin" / "etcd-dr"
    script = f'#!/bin/sh\nPATH="{etcd.etcd.parent}:$PATH" exec {command} "$@"\n'.encode()
    entry = tarfile.TarInfo(f"etcd-dr-{__version__}/bin/etcd-dr")
    entry.size, entry.mode = len(script), 0o755
    with (
        zstandard.open(home / f"etcd-dr-{__version__}-linux-amd64.tar.zst", "wb") as packed,
        tarfile.open(fileobj=packed, mode="w|") as archive,
    ):
        archive.addfile(entry, io.BytesIO(script))


def _start_etcd(room: Room, etcd: EtcdBinaries) -> None:
    now = datetime.now(UTC)
    valid = {"valid_from": now - timedelta(hours=1), "valid_until": now + timedelta(days=365)}
    authority = LocalAuthority(room.file(_PKI), **valid)
    authority.issue("server", addresses=[_ADDRESS])
    authority.issue("healthcheck-client", serves=False)
    room.done(f"mkdir -p {_MANIFESTS} {_KUBELET} /var/backups/etcd")
    manifest, command = room.file(f"{_MANIFESTS}/etcd.yaml"), [str(etcd.etcd), *_ETCD.split()]
    write_pod(manifest, "etcd", command, data_dir=Path("/var/lib/etcd"), pki_dir=_PKI, version=etcd.version)
    room.start(sys.executable, kubelet.__file__, _MANIFESTS, _KUBELET)
    room.wait_for("an etcd that serves", "etcdctl put /kept before")
