"""The calls of the machine API that are not about etcd: what the machine is, its services, files, logs and life."""

from __future__ import annotations

import gzip
import stat
import tarfile
import time
import uuid
from collections.abc import AsyncIterator

from grpclib.const import Status

from etcd_dr.adapters.talos.proto import common_pb2, machine_pb2
from real.peers.talos.calls import Call, Refusal, not_modelled, unknown
from real.peers.talos.machine import Machine
from real.peers.talos.node import DISK_BYTES

_PART_BYTES = 64 * 1024
_LOG_BYTES = 1 << 20  # of each service, in memory (runtime/logging/circular.go)


class MachineCalls:
    """One node's answers; methods are named after the calls."""

    def __init__(self, machine: Machine) -> None:
        self._machine = machine
        self._node = machine.node

    async def version(self, call: Call, request: common_pb2.Nothing) -> machine_pb2.VersionResponse:
        version = machine_pb2.VersionInfo(
            tag=self._node.release.tag, sha="double", built="", go_version="go1.26", os="linux", arch="amd64"
        )
        answer = machine_pb2.Version(
            version=version,
            platform=machine_pb2.PlatformInfo(name=self._node.settings.mode, mode=self._node.settings.mode),
            features=machine_pb2.FeaturesInfo(rbac=True),
        )
        return machine_pb2.VersionResponse(messages=[answer])

    async def service_list(self, call: Call, request: common_pb2.Nothing) -> machine_pb2.ServiceListResponse:
        services = [service.as_message(skew=self._node.faults.clock_skew) for service in self._machine.all_services()]
        return machine_pb2.ServiceListResponse(messages=[machine_pb2.ServiceList(services=services)])

    async def mounts(self, call: Call, request: common_pb2.Nothing) -> machine_pb2.MountsResponse:
        free = {"/var": self._node.free_bytes, "/system/state": DISK_BYTES // 2}
        if self._node.settings.etcd_volume:
            free["/var/lib/etcd"] = DISK_BYTES // 2
        stats = [machine_pb2.MountStat(size=DISK_BYTES, available=free[place], mounted_on=place) for place in free]
        return machine_pb2.MountsResponse(messages=[machine_pb2.Mounts(stats=stats)])

    async def logs(self, call: Call, request: machine_pb2.LogsRequest) -> AsyncIterator[bytes]:
        """Yield a log from its beginning, or its last lines."""
        if request.follow:
            raise not_modelled("a log that is followed")
        services = {service.service_id for service in self._machine.all_services()}
        if request.id not in services | {"controller-runtime"}:
            raise unknown(f'log "{request.id}" was not registered')
        await self._machine.repeat_complaints()
        path = self._node.log_file(request.id)
        content = path.read_bytes() if path.exists() else b""
        if len(content) > _LOG_BYTES:  # older lines are gone
            content = content[-_LOG_BYTES:].partition(b"\n")[2]
        if request.tail_lines > 0:
            content = b"".join(content.splitlines(keepends=True)[-request.tail_lines :])
        for start in range(0, len(content), _PART_BYTES):
            yield content[start : start + _PART_BYTES]

    async def read(self, call: Call, request: machine_pb2.ReadRequest) -> AsyncIterator[bytes]:
        path = self._node.path(request.path)
        if not path.exists():
            raise Refusal(Status.NOT_FOUND, f"stat {request.path}: no such file or directory")
        if not path.is_file():
            raise unknown("path must be a regular file")
        with path.open("rb") as file:
            while part := file.read(_PART_BYTES):
                yield part

    async def list_files(self, call: Call, request: machine_pb2.ListRequest) -> AsyncIterator[machine_pb2.FileInfo]:
        """Yield the directory itself and its entries, in lexical order, as Go's filepath.Walk does."""
        root = self._node.path(request.root)
        if request.recurse or request.types:
            raise not_modelled("a listing that recurses or chooses")
        if not root.exists():
            raise unknown(f"lstat {request.root}: no such file or directory")
        for path in (root, *sorted(root.glob("*"))):
            name = self._node.as_on_the_node(str(path))
            try:
                status = path.lstat()
            except OSError as error:  # it went away in between
                yield machine_pb2.FileInfo(name=name, error=error.strerror or "")
            else:
                told = {
                    "size": status.st_size,
                    "modified": int(status.st_mtime),
                    "is_dir": stat.S_ISDIR(status.st_mode),
                }
                yield machine_pb2.FileInfo(name=name, relative_name=str(path.relative_to(root)), **told)

    async def kubeconfig(self, call: Call, request: common_pb2.Nothing) -> AsyncIterator[bytes]:
        """Yield an administrator's kubeconfig in a gzipped tar that has no end: only the gzip is closed.

        Neither padding nor closing blocks come after the content (seen on nodes of 1.13.9; v1alpha1_server.go).
        """
        if not self._node.is_control_plane:
            raise Refusal(Status.UNIMPLEMENTED, "kubeconfig is only available on control plane nodes")
        body = self._node.kubeconfig().encode()
        entry = tarfile.TarInfo("kubeconfig")
        entry.size, entry.mode, entry.mtime = len(body), 0o600, time.time()
        yield gzip.compress(entry.tobuf(tarfile.USTAR_FORMAT) + body)

    async def reboot(self, call: Call, request: machine_pb2.RebootRequest) -> machine_pb2.RebootResponse:
        if self._node.settings.mode == "container":
            raise Refusal(Status.FAILED_PRECONDITION, "method is not supported in container mode")
        self._machine.begin("reboot")
        return machine_pb2.RebootResponse(messages=[machine_pb2.Reboot(actor_id=str(uuid.uuid4()))])

    async def reset(self, call: Call, request: machine_pb2.ResetRequest) -> machine_pb2.ResetResponse:
        """Check the request, begin the sequence in the background, and answer at once.

        Without labels a real node would lose its whole disk, a graceful one would wait for a quorum, and one that does
        not reboot would stay off.
        """
        settings, labels = self._node.settings, [spec.label for spec in request.system_partitions_to_wipe if spec.wipe]
        if request.graceful or not request.reboot or not labels or not set(labels) <= {"EPHEMERAL", "ETCD"}:
            raise not_modelled("a reset after which the machine does not come back by itself")
        for label in labels:  # where there is a directory, and no partition under it
            if settings.mode == "container" or (label == "ETCD" and not settings.etcd_volume):
                raise unknown(f'failed to reset: volume "{label}" is not located')
        self._machine.stage = "resetting"
        self._machine.begin("reset", wipes=labels)
        return machine_pb2.ResetResponse(messages=[machine_pb2.Reset(actor_id=str(uuid.uuid4()))])
