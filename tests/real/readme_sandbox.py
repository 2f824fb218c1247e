"""A sandbox that runs the README's commands as written, with their paths and addresses, without changing the host.

    with Sandbox(directory, programs={"sudo": ...}) as sandbox:
        sandbox.succeed("etcd-dr snapshot verify-external /var/backups/etcd")
        sandbox.file("/etc/etcd-dr/etcd-dr.yaml").read_text()

/etc, /opt, /run, /usr/local and /var are overlay mounts, and root has a new home directory. Closing the sandbox
discards the changes to these directories and kills its processes.
"""

from __future__ import annotations

import io
import json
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
from real.kubeadm.store import ExternalS3Server
from real.peers import crictl, kubelet, systemctl
from real.peers.control_planes import write_pod
from real.peers.local_cluster import EtcdBinaries

_README = Path(__file__).parents[2] / "README.md"
_FAKE_PROGRAMS = "/opt/fakes"
HOME = "/opt/home"
PATH = f"{_FAKE_PROGRAMS}:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
_SETUP_SCRIPT = f"""\
mount --make-rprivate /
mount -t proc proc /proc
mount -t tmpfs -o mode=755 sandbox "$1"
for directory in etc opt run usr/local var; do
  mkdir -p "$1/$directory/new" "$1/$directory/work"
  mount -t overlay -o "lowerdir=/$directory,upperdir=$1/$directory/new,workdir=$1/$directory/work" sandbox "/$directory"
done
mkdir -p {_FAKE_PROGRAMS} {HOME}
sed -i 's#^\\(root:.*\\):/root:#\\1:{HOME}:#' /etc/passwd
exec sleep infinity
"""

# A new block in the README needs a name here, and a test.
TRY_IT, INSTALL, PROTECT_WITH_HELM, CHECK_INSTALLATION, TEST_RECOVERY, RESTORE, REPLACE_MACHINES = code_blocks(_README)


def sandbox_skip_reason() -> str:
    """Return the reason why this computer cannot run a sandbox, or an empty string if it can."""
    if os.geteuid() != 0:
        return "the README sandbox requires root to create mount and network namespaces"
    missing = [name for name in ("unshare", "nsenter", "ip") if shutil.which(name) is None]
    if missing:
        return f"the README sandbox requires {', '.join(missing)}: install util-linux and iproute2"
    probe = subprocess.run(["unshare", "--mount", "--net", "--pid", "--fork", "true"], capture_output=True, check=False)
    return probe.stderr.decode().strip()


class Sandbox:
    """A mount and PID namespace.

    `programs` maps command names to shell scripts that come first on the PATH. `enter` is a command prefix, for example
    to enter a network that has the README's addresses.
    """

    def __init__(self, directory: Path, *, programs: Mapping[str, str], enter: Sequence[str] = ()) -> None:
        self.directory = directory / "sandbox"
        self.environment = {"HOME": HOME, "LANG": "C.UTF-8", "PATH": PATH, "TERM": "dumb"}
        self._programs = programs
        self._enter = enter
        self._log = directory / "sandbox.log"
        self._namespace_process: subprocess.Popen[bytes] | None = None
        self._started: list[subprocess.Popen[bytes]] = []
        self._init_pid = 0

    def __enter__(self) -> Self:
        self.directory.mkdir()
        unshare = [
            "unshare",
            "--mount",
            "--pid",
            "--fork",
            "--kill-child",
            "sh",
            "-euc",
            _SETUP_SCRIPT,
            "sh",
            self.directory,
        ]
        self._namespace_process = start_child([*self._enter, *unshare], log=self._log)
        wait_for("a sandbox for the README's commands", self._is_ready, seconds=60)
        for name, script in self._programs.items():
            self._add_program(name, script)
        return self

    def __exit__(self, *_: object) -> None:
        assert self._namespace_process is not None
        self._namespace_process.kill()  # the kernel kills the other processes in the PID namespace
        for process in (self._namespace_process, *self._started):
            process.wait()

    def file(self, path: str | Path) -> Path:
        """Return the host's path for a file in the sandbox."""
        return Path(f"/proc/{self._init_pid}/root{path}")

    def command(self, script: str) -> list[str]:
        """Return the command that runs a script in root's home directory and stops at the first error."""
        return [*self._command_prefix(), "bash", "-euo", "pipefail", "-c", f"cd\n{script}"]

    def start(self, *command: str | Path) -> None:
        """Start a background process that runs until the sandbox is closed."""
        self._started.append(start_child([*self._command_prefix(), *command], log=self._log))

    def run(self, script: str) -> subprocess.CompletedProcess[str]:
        """Run a script without checking its exit status."""
        return subprocess.run(self.command(script), capture_output=True, text=True, check=False, timeout=300)

    def succeed(self, script: str) -> str:
        """Run a script that must succeed, and return its standard output."""
        result = self.run(script)
        assert result.returncode == 0, f"{script}\nexit status {result.returncode}\n{result.stdout}{result.stderr}"
        return result.stdout

    def wait_for(self, description: str, script: str) -> None:
        """Wait until a script succeeds."""
        wait_for(description, lambda: self.run(script).returncode == 0, seconds=60)

    def _add_program(self, name: str, script: str) -> None:
        path = self.file(f"{_FAKE_PROGRAMS}/{name}")
        path.write_text(f"#!/bin/sh\n{script}\n")
        path.chmod(0o755)

    def _command_prefix(self) -> list[str]:
        assert self._init_pid, "the sandbox has not been started"
        variables = [f"{name}={value}" for name, value in self.environment.items()]
        return ["nsenter", f"--target={self._init_pid}", "--all", "env", "-i", *variables]

    def _is_ready(self) -> bool:
        assert self._namespace_process is not None
        assert self._namespace_process.poll() is None, log_tail(self._log)
        for process in psutil.Process(self._namespace_process.pid).children():
            if process.name() == "sleep":
                self._init_pid = process.pid
        return bool(self._init_pid)


_ADDRESS = "10.0.0.1"
_PKI = "/etc/kubernetes/pki/etcd"
_MANIFESTS = "/etc/kubernetes/manifests"
_KUBELET = "/var/lib/kubelet"
_ETCD_FLAGS = f"""\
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
def control_plane_node(etcd: EtcdBinaries, *, zstd: Path) -> Iterator[Sandbox]:
    """Yield a `node_in_network` that has a network of its own."""
    with private_network() as network, node_in_network(network, etcd, {"zstd": f'exec {zstd} "$@"'}) as sandbox:
        yield sandbox


@contextmanager
def private_network() -> Iterator[Network]:
    with (
        tempfile.TemporaryDirectory(prefix="etcd-dr-test-", ignore_cleanup_errors=True) as name,
        Network(Path(name)) as network,
    ):
        yield network


@contextmanager
def node_in_network(network: Network, etcd: EtcdBinaries, programs: Mapping[str, str]) -> Iterator[Sandbox]:
    """Yield a sandbox that is set up like a kubeadm node, with etcd running and the archive in root's home.

    etcd, its certificates and the S3 server are real. The kubelet, crictl and systemctl are fakes.
    """
    programs = {
        "sudo": 'exec "$@"',
        **programs,
        "etcdctl": _ETCDCTL.format(etcdctl=etcd.etcdctl),
        "crictl": f'exec {sys.executable} -I -S {crictl.__file__} {_KUBELET} "$@"',
        "systemctl": _SYSTEMCTL,
    }
    with (
        ExternalS3Server(network.directory / "store", network) as store,
        Sandbox(network.directory, programs=programs, enter=network.enter) as sandbox,
    ):
        network.run("ip", "address", "add", f"{_ADDRESS}/32", "dev", "lo")
        store.make_bucket("company-backups")
        sandbox.environment |= {"AWS_ENDPOINT_URL": store.endpoint, **NO_CLOUD_ACCESS}
        _write_archive(sandbox.file(HOME), etcd)
        _start_etcd(sandbox, etcd)
        yield sandbox


def _write_archive(home: Path, etcd: EtcdBinaries) -> None:
    """Write an archive with the layout of the release archive. Other tests check the real archive's contents."""
    command = Path(sys.prefix) / "bin" / "etcd-dr"
    script = f'#!/bin/sh\nPATH="{etcd.etcd.parent}:$PATH" exec {command} "$@"\n'.encode()
    entry = tarfile.TarInfo(f"etcd-dr-{__version__}/bin/etcd-dr")
    entry.size = len(script)
    entry.mode = 0o755
    with (
        zstandard.open(home / f"etcd-dr-{__version__}-linux-amd64.tar.zst", "wb") as packed,
        tarfile.open(fileobj=packed, mode="w|") as archive,
    ):
        archive.addfile(entry, io.BytesIO(script))


def _start_etcd(sandbox: Sandbox, etcd: EtcdBinaries) -> None:
    now = datetime.now(UTC)
    valid = {"valid_from": now - timedelta(hours=1), "valid_until": now + timedelta(days=365)}
    authority = LocalAuthority(sandbox.file(_PKI), **valid)
    authority.issue("server", addresses=[_ADDRESS])
    authority.issue("healthcheck-client", serves=False)
    sandbox.succeed(f"mkdir -p {_MANIFESTS} {_KUBELET} /var/backups/etcd")
    manifest = sandbox.file(f"{_MANIFESTS}/etcd.yaml")
    command = [str(etcd.etcd), *_ETCD_FLAGS.split()]
    write_pod(manifest, "etcd", command, data_dir=Path("/var/lib/etcd"), pki_dir=_PKI, version=etcd.version)
    sandbox.start(sys.executable, kubelet.__file__, _MANIFESTS, _KUBELET)
    sandbox.wait_for("an etcd that serves", "etcdctl put /kept before")


def _etcd_container(node: Sandbox) -> dict[str, object]:
    [container] = json.loads(node.succeed("crictl ps -a -o json"))["containers"]
    return container


def damage_data(node: Sandbox) -> None:
    """Truncate etcd's database and WAL, and wait until etcd has crashed and is in a long restart back-off.

    With an intact WAL, a rebuild would be recommended instead of a restore.
    An assessment that coincides with a restart would find a running etcd process.
    """
    healthy_id = _etcd_container(node)["id"]
    node.succeed("mv /etc/kubernetes/manifests/etcd.yaml .")
    wait_for("etcd to stop", lambda: _etcd_container(node)["state"] == "CONTAINER_EXITED", seconds=60)
    node.succeed("truncate -s 0 /var/lib/etcd/member/wal/*.wal")
    node.succeed("truncate -s 9000 /var/lib/etcd/member/snap/db; echo 600 > /var/lib/kubelet/back-off")
    node.succeed(": > /var/lib/kubelet/etcd.log; mv etcd.yaml /etc/kubernetes/manifests/")

    def has_crashed() -> bool:
        # The first restart has no back-off. Use a single listing, so that the state is the new container's state.
        container = _etcd_container(node)
        return container["id"] != healthy_id and container["state"] == "CONTAINER_EXITED"

    wait_for("etcd to crash", has_crashed, seconds=60)
