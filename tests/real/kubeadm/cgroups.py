"""The cgroups of the test machines, on a host with cgroup v1 or v2.

Each network has one group, with a cgroup for each machine: /etcd-dr-test-<process ID>-<random>/<machine>. With v1, the
same path exists in every hierarchy. The systemd and the kubelet of a machine manage everything below its cgroup.
"""

from __future__ import annotations

import contextlib
import errno
import os
import secrets
import time
from pathlib import Path

import psutil

from tools.kubeadm import CGROUP_ROOT, CGROUP_V2_CONTROLLERS, is_cgroup_v2

_PREFIX = "etcd-dr-test-"
_BUSY_TIMEOUT_SECONDS = 10
_RETRY_INTERVAL_SECONDS = 0.2


def new_group_name() -> str:
    return f"{_PREFIX}{os.getpid()}-{secrets.token_hex(3)}"


def create(group: str, machine: str) -> list[Path]:
    """Create a machine's cgroup, and return its directory in each hierarchy."""
    if is_cgroup_v2(CGROUP_ROOT):
        return [_create_v2(CGROUP_ROOT, group, machine)]
    return _create_v1(CGROUP_ROOT, group, machine)


def remove(path: str) -> None:
    """Remove a cgroup and its descendants, unless they remain busy.

    The kernel can report a cgroup as busy for a short time after its processes have exited.
    """
    deadline = time.monotonic() + _BUSY_TIMEOUT_SECONDS
    while True:
        for cgroup in _find(path):
            for directory, _, _ in os.walk(cgroup, topdown=False):
                with contextlib.suppress(OSError):
                    Path(directory).rmdir()
        if not _find(path) or time.monotonic() >= deadline:
            return
        time.sleep(_RETRY_INTERVAL_SECONDS)


def remove_stale() -> None:
    """Remove the groups of test processes that no longer exist."""
    for group in {path.name for path in _find(f"{_PREFIX}*")}:
        process_id = int(group.removeprefix(_PREFIX).partition("-")[0])
        if not psutil.pid_exists(process_id):
            remove(group)


def _find(pattern: str) -> list[Path]:
    return list(CGROUP_ROOT.glob(pattern if is_cgroup_v2(CGROUP_ROOT) else f"*/{pattern}"))


def _create_v1(root: Path, group: str, machine: str) -> list[Path]:
    directories = [hierarchy / group / machine for hierarchy in root.iterdir() if hierarchy.is_dir()]
    for directory in directories:
        directory.mkdir(parents=True, exist_ok=True)
    # A new cpuset accepts no processes until it has CPUs and memory nodes.
    for cpuset in (root / "cpuset" / group, root / "cpuset" / group / machine):
        for name in ("cpuset.cpus", "cpuset.mems"):
            (cpuset / name).write_text((cpuset.parent / name).read_text())
    return directories


def _create_v2(root: Path, group: str, machine: str) -> Path:
    _enable_controllers_in_root(root)
    directory = root / group / machine
    directory.mkdir(parents=True, exist_ok=True)
    # While the group uses the controllers, the kernel prevents the host's systemd from disabling them in the root.
    _enable_controllers(root / group)
    return directory


def _enable_controllers_in_root(root: Path) -> None:
    """Enable the controllers for the root's children. In a container, first move the root's processes to /init.

    Only the host's root cgroup can both contain processes and enable controllers. For a container's root, the kernel
    returns EBUSY (see "No Internal Process Constraint" in the kernel's cgroup-v2.rst). The processes stay in /init.
    """
    deadline = time.monotonic() + _BUSY_TIMEOUT_SECONDS
    while True:
        try:
            _enable_controllers(root)
        except OSError as error:
            if error.errno != errno.EBUSY or time.monotonic() >= deadline:
                raise
        else:
            return
        # A process can fork before it is moved, so one pass may not be enough.
        _move_processes(root, root / "init")
        time.sleep(_RETRY_INTERVAL_SECONDS)


def _enable_controllers(cgroup: Path) -> None:
    # This must be one write. On their own, cpu, cpuset and pids are accepted even if the cgroup contains processes.
    # That turns it into the root of a threaded subtree, whose children cannot use the memory controller.
    (cgroup / "cgroup.subtree_control").write_text(" ".join(f"+{name}" for name in CGROUP_V2_CONTROLLERS))


def _move_processes(source: Path, target: Path) -> None:
    target.mkdir(exist_ok=True)
    for process_id in (source / "cgroup.procs").read_text().split():
        with contextlib.suppress(ProcessLookupError):
            (target / "cgroup.procs").write_text(process_id)
