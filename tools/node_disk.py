"""Build the initial disk of a kubeadm test node: Debian with systemd, containerd, sshd and Kubernetes.

The packages come from the host's Debian mirror, and their signatures are checked. The container images are
preloaded into containerd, which saves each node several seconds and hundreds of megabytes. Nodes download nothing and
do not affect the host. The image names use a placeholder registry.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Sequence
from pathlib import Path

from .container_image import PATH_VARIABLE, pack, pack_programs
from .debian_suites import apt_source_entry, download, find_mirror, set_up_private_apt
from .go_modules import build_static
from .kubernetes_programs import CONTROL_PLANE, NODE_PROGRAMS
from .process import ToolError, run

REGISTRY = "rig.invalid"
PAUSE_IMAGE = f"{REGISTRY}/pause:3.10.1"
ADDONS_IMAGE = f"{REGISTRY}/addons:built"
HAPROXY_IMAGE = f"{REGISTRY}/haproxy:built"
COREDNS_TAG = "built"
REVISION = 5  # Increase this number when the disk changes, so that cached disks are rebuilt.

# The official image sets cap_net_bind_service=+ep (build/server-image/kube-apiserver/Dockerfile in Kubernetes).
_FILE_CAPABILITIES = {"kube-apiserver": 1 << 10}
_SUITE = "bookworm"
_PACKAGES = (
    *("systemd", "systemd-sysv", "dbus", "openssh-server", "sudo", "procps", "kmod", "less", "ca-certificates"),
    *("containerd", "runc", "containernetworking-plugins", "iproute2", "iptables", "conntrack", "ethtool", "socat"),
    "haproxy",
)
# These units would affect the host or the network, or are unnecessary on a test node.
_MASKED_UNITS = (
    *("fstrim.timer", "apt-daily.timer", "apt-daily-upgrade.timer", "dpkg-db-backup.timer", "e2scrub_all.timer"),
    *("e2scrub_reap.service", "systemd-sysctl.service", "systemd-binfmt.service", "systemd-modules-load.service"),
    *("proc-sys-fs-binfmt_misc.automount", "systemd-journald-audit.socket", "systemd-pstore.service"),
    *("sys-kernel-debug.mount", "sys-kernel-tracing.mount", "sys-kernel-config.mount", "dev-hugepages.mount"),
    *("sys-fs-fuse-connections.mount", "kmod-static-nodes.service", "getty.target", "getty@tty1.service"),
    *("console-getty.service", "systemd-firstboot.service", "systemd-logind.service", "systemd-remount-fs.service"),
    "haproxy.service",
)
_FILES = {
    "etc/fstab": "",
    "etc/resolv.conf": "nameserver 10.0.0.100\n",  # No DNS server exists at this address.
    "etc/sudoers.d/admin": "admin ALL=(ALL) NOPASSWD: ALL\n",
    "etc/crictl.yaml": """\
runtime-endpoint: unix:///run/containerd/containerd.sock
image-endpoint: unix:///run/containerd/containerd.sock
""",
    # Without restrict_oom_score_adj, pods fail to start if root lacks CAP_SYS_RESOURCE.
    "etc/containerd/config.toml": f"""\
version = 2
[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = "{PAUSE_IMAGE}"
  restrict_oom_score_adj = true
  [plugins."io.containerd.grpc.v1.cri".cni]
    bin_dir = "/usr/lib/cni"
    conf_dir = "/etc/cni/net.d"
""",
    # These units match the units in the kubelet and kubeadm packages.
    "etc/systemd/system/kubelet.service": """\
[Unit]
Description=kubelet: The Kubernetes Node Agent
Wants=network-online.target
After=network-online.target
[Service]
ExecStart=/usr/bin/kubelet
Restart=always
StartLimitInterval=0
RestartSec=10
[Install]
WantedBy=multi-user.target
""",
    "etc/systemd/system/kubelet.service.d/10-kubeadm.conf": """\
[Service]
Environment="KUBELET_KUBECONFIG_ARGS=--bootstrap-kubeconfig=/etc/kubernetes/bootstrap-kubelet.conf --kubeconfig=/etc/kubernetes/kubelet.conf"
Environment="KUBELET_CONFIG_ARGS=--config=/var/lib/kubelet/config.yaml"
EnvironmentFile=-/var/lib/kubelet/kubeadm-flags.env
EnvironmentFile=-/etc/default/kubelet
ExecStart=
ExecStart=/usr/bin/kubelet $KUBELET_KUBECONFIG_ARGS $KUBELET_CONFIG_ARGS $KUBELET_KUBEADM_ARGS $KUBELET_EXTRA_ARGS
""",
    # For clusters without a load balancer, in which each kube-proxy must use its own node's API server.
    "etc/systemd/system/kube-proxy.service": """\
[Unit]
After=kubelet.service
ConditionPathExists=/etc/kubernetes/admin.conf
[Service]
ExecStart=/usr/bin/kube-proxy --kubeconfig=/etc/kubernetes/admin.conf --proxy-mode=iptables --cluster-cidr=10.244.0.0/16 --conntrack-max-per-core=0 --conntrack-tcp-timeout-established=0 --conntrack-tcp-timeout-close-wait=0
Restart=always
[Install]
WantedBy=multi-user.target
""",
}
# Runs on the disk. Copies the programs in the arguments and their libraries to /image. iptables is one program with
# several names, and loads its extensions at run time.
_COLLECT_SCRIPT = """\
set -eu
export PATH=/tmp:/usr/sbin:/usr/bin
mkdir -p /image/usr/local/bin
cd /image/usr/local/bin
for program; do cp "$(command -v "$program")" .; done
extensions=
if [ -e xtables-nft-multi ]; then
  extensions=$(echo /usr/lib/*/xtables/*.so)
  for name in iptables ip6tables; do
    for suffix in '' -save -restore; do ln -s xtables-nft-multi $name$suffix; done
  done
fi
libraries=$(ldd ./* $extensions | sed -n 's|^[^/]*\\(/[^ ]*\\) (0x.*|\\1|p' | sort -u)
cd /
cp --dereference --parents $libraries $extensions /image
"""
# kubeadm's Corefile disables the cache for the cluster's domain, with an option that conda-forge's CoreDNS does not have.
# The nodes resolve no other domain, so this entrypoint removes the cache. Its arguments are `-conf FILE`.
_START_COREDNS_SCRIPT = """\
#!/usr/local/bin/sh
sed '/cache [0-9]* {/,/}/d' "$2" > /dev/shm/Corefile
exec coredns -conf /dev/shm/Corefile
"""
# Imports the images in directory $2 into the disk at $1. The mounts are private, and containerd exits with the script.
_IMPORT_SCRIPT = """\
set -eu
mount --make-rprivate /
mount --bind "$1" "$1"
mount -t proc proc "$1/proc"
mount -t tmpfs run "$1/run"
mount --bind "$2" "$1/mnt"
chroot "$1" containerd > "$2/containerd.log" 2>&1 &
tries=0
until chroot "$1" ctr version > /dev/null 2>&1; do
  tries=$((tries + 1))
  [ $tries -lt 600 ] || { tail -n 1 "$2/containerd.log" >&2; exit 1; }
  sleep 0.1
done
for image in "$2"/*.tar; do
  chroot "$1" ctr -n k8s.io images import --digests=false "/mnt/${image##*/}"
done
kill $!
wait
"""


def build(scratch: Path, *, programs: Path, previous: Path | None) -> dict[str, Path]:
    """Build the disk and return its three directories by name. The build takes one to four minutes.

    All nodes share `usr` read-only. `containerd` becomes /var/lib/containerd, and can be hard-linked because its large
    files never change. `disk` contains everything else and must be copied for each node.

    `previous` has the programs of an older Kubernetes. The disk gets its images, and its programs in /usr/lib.
    """
    if os.geteuid() != 0:
        raise ToolError("building the node disk requires root")
    disk = scratch / "disk"
    _unpack_debian(scratch, disk)
    for unit in _MASKED_UNITS:
        (disk / "etc/systemd/system" / unit).unlink(missing_ok=True)
        (disk / "etc/systemd/system" / unit).symlink_to("/dev/null")
    for path, text in _FILES.items():
        (disk / path).parent.mkdir(parents=True, exist_ok=True)
        (disk / path).write_text(text)
    for unit in ("kubelet.service", "kube-proxy.service"):
        (disk / "etc/systemd/system/multi-user.target.wants" / unit).symlink_to(f"../{unit}")
    for program in NODE_PROGRAMS:
        shutil.copy(programs / program, disk / "usr/bin" / program)
    # The kubelet would create these directories for its pods, but /usr is read-only on the nodes.
    (disk / "usr/libexec/kubernetes/kubelet-plugins/volume/exec").mkdir(parents=True)
    (disk / "usr/lib/modules").mkdir(exist_ok=True)
    run("chroot", disk, "useradd", "--create-home", "--shell", "/bin/bash", "admin")
    if previous is not None:
        shutil.copytree(previous, disk / "usr/lib" / previous.name, ignore=shutil.ignore_patterns("kube-*"))
    _import_images(scratch, disk, programs, previous)
    parts = {"usr": disk / "usr", "containerd": disk / "var/lib/containerd"}
    for name, part in parts.items():
        part.rename(scratch / name)
        part.mkdir()
    return {name: scratch / name for name in (*parts, "disk")}


def _unpack_debian(scratch: Path, disk: Path) -> None:
    archive = find_mirror()
    tool: Sequence[str | Path] = ["mmdebstrap"]
    if shutil.which("mmdebstrap") is None:
        unpacked = download(scratch, set_up_private_apt(scratch, archive, suite=_SUITE), packages=["mmdebstrap"])
        tool = ["perl", unpacked / "usr/bin/mmdebstrap"]
    suite = scratch / "suite.sources"
    suite.write_text(apt_source_entry(archive, _SUITE))
    proxies = [line for line in run("apt-config", "dump", "Acquire").splitlines() if "proxy" in line.lower()]
    options = scratch / "apt.conf"
    options.write_text("\n".join([*proxies, 'Acquire::Check-Valid-Until "false";', ""]))
    run(
        *tool,
        *("--quiet", "--variant=minbase", "--mode=root", "--skip=check/empty", f"--aptopt={options}"),
        f"--include={','.join(_PACKAGES)}",
        *(_SUITE, disk, suite),
        timeout_seconds=1200,
    )
    for leftover in (disk / "etc/apt").glob("*/*mmdebstrap*"):
        leftover.unlink()


def _import_images(scratch: Path, disk: Path, programs: Path, previous: Path | None) -> None:
    images = scratch / "images"
    images.mkdir()
    for release in filter(None, (programs, previous)):
        _pack_release(disk, images, release, pause=programs / "pause")
    _pack_coredns(scratch, images, programs / "coredns")
    _pack_from_disk(disk, images, HAPROXY_IMAGE, ["haproxy"])
    build_static(scratch, str(Path(__file__).with_name("node_addons.go")), to=disk / "tmp/addons")
    _pack_from_disk(disk, images, ADDONS_IMAGE, ["addons", "ip"])
    (disk / "tmp/addons").unlink()
    unshare = ("unshare", "--mount", "--net", "--pid", "--fork", "--kill-child")
    run(*unshare, "sh", "-c", _IMPORT_SCRIPT, "sh", disk, images)


def _pack_coredns(scratch: Path, images: Path, coredns: Path) -> None:
    entrypoint = scratch / "start-coredns"
    entrypoint.write_text(_START_COREDNS_SCRIPT)
    entrypoint.chmod(0o755)
    programs = [entrypoint, coredns, Path("/bin/sh"), Path("/bin/sed")]
    pack_programs(images / "coredns.tar", name=f"{REGISTRY}/coredns:{COREDNS_TAG}", programs=programs)


def _pack_release(disk: Path, images: Path, programs: Path, *, pause: Path) -> None:
    version = f"v{programs.name.removeprefix('kubernetes-')}"
    for program in CONTROL_PLANE:
        name = f"{REGISTRY}/{program}:{version}"
        capabilities = _FILE_CAPABILITIES.get(program, 0)
        pack_programs(_archive_path(images, name), name=name, programs=[programs / program], capabilities=capabilities)
    # Each kubeadm release requires its own tag of the pause image.
    flags = (f"--kubernetes-version={version}", f"--image-repository={REGISTRY}")
    required_images = run(programs / "kubeadm", "config", "images", "list", *flags).split()
    for name in {PAUSE_IMAGE, *(name for name in required_images if "/pause:" in name)}:
        pack_programs(_archive_path(images, name), name=name, programs=[pause])
    shutil.copy(programs / "kube-proxy", disk / "tmp")
    _pack_from_disk(disk, images, f"{REGISTRY}/kube-proxy:{version}", ["kube-proxy", "xtables-nft-multi", "conntrack"])
    (disk / "tmp/kube-proxy").unlink()


def _archive_path(images: Path, name: str) -> Path:
    return images / f"{name.rpartition('/')[2]}.tar"


def _pack_from_disk(disk: Path, images: Path, name: str, programs: Sequence[str]) -> None:
    """Build an image from programs on the disk. The first program is the entrypoint."""
    run("chroot", disk, "sh", "-c", _COLLECT_SCRIPT, "sh", *programs)
    files = {f"/{directory.name}": directory for directory in (disk / "image").iterdir()}
    config = {"Env": [PATH_VARIABLE], "Entrypoint": [programs[0]]}
    pack(_archive_path(images, name), name=name, layers=[files], config=config)
    shutil.rmtree(disk / "image")
