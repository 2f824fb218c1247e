"""The machine API methods that do not involve etcd: version, services, files, logs, reboot and reset."""

from __future__ import annotations

import gzip
import io
import tarfile
import time
from collections.abc import AsyncIterator, Collection
from pathlib import Path

from grpclib.const import Status

from etcd_dr.adapters.talos.proto import common_pb2, machine_pb2
from real.peers.talos import files
from real.peers.talos.calls import Call, CallError, not_simulated, unknown
from real.peers.talos.machine import Machine
from real.peers.talos.volumes import list_mounts, list_volumes

_PART_BYTES = 64 * 1024
_LOG_BYTES = 1 << 20  # The in-memory buffer size per service (runtime/logging/circular.go).


class MachineCalls:
    """The handlers for one node, named after the gRPC methods."""

    def __init__(self, machine: Machine) -> None:
        self._machine = machine
        self._node = machine.node

    async def version(self, call: Call, request: common_pb2.Nothing) -> machine_pb2.VersionResponse:
        version = machine_pb2.VersionInfo(
            tag=self._node.release.tag, sha="simulator", built="", go_version="go1.26", os="linux", arch="amd64"
        )
        response = machine_pb2.Version(
            version=version,
            platform=machine_pb2.PlatformInfo(name=self._node.settings.mode, mode=self._node.settings.mode),
            features=machine_pb2.FeaturesInfo(rbac=True),
        )
        return machine_pb2.VersionResponse(messages=[response])

    async def service_list(self, call: Call, request: common_pb2.Nothing) -> machine_pb2.ServiceListResponse:
        services = [service.as_message(skew=self._node.faults.clock_skew) for service in self._machine.all_services()]
        return machine_pb2.ServiceListResponse(messages=[machine_pb2.ServiceList(services=services)])

    async def mounts(self, call: Call, request: common_pb2.Nothing) -> machine_pb2.MountsResponse:
        return machine_pb2.MountsResponse(messages=[machine_pb2.Mounts(stats=list_mounts(self._node))])

    async def logs(self, call: Call, request: machine_pb2.LogsRequest) -> AsyncIterator[bytes]:
        """Stream a service's log, or only its last `tail_lines` lines."""
        if request.follow:
            raise not_simulated("following a log")
        services = {service.service_id for service in self._machine.all_services()}
        if not self._node.etcd_log.exists():  # A log is registered when the service first starts its process.
            services.discard("etcd")
        if request.id not in services | {"controller-runtime"}:
            raise unknown(f'log "{request.id}" was not registered')
        await self._machine.log_recurring_errors()
        path = self._node.log_file(request.id)
        content = path.read_bytes() if path.exists() else b""
        if len(content) > _LOG_BYTES:  # Drop the oldest lines, like the circular buffer.
            content = content[-_LOG_BYTES:].partition(b"\n")[2]
        if request.tail_lines > 0:
            content = b"".join(content.splitlines(keepends=True)[-request.tail_lines :])
        for start in range(0, len(content), _PART_BYTES):
            yield content[start : start + _PART_BYTES]

    async def read(self, call: Call, request: machine_pb2.ReadRequest) -> AsyncIterator[bytes]:
        path = self._resolve(request.path)
        if not path.is_file():
            raise unknown("path must be a regular file")
        with path.open("rb") as file:
            while part := file.read(_PART_BYTES):
                yield part

    async def copy(self, call: Call, request: machine_pb2.CopyRequest) -> AsyncIterator[bytes]:
        """Stream one file as a gzipped tar archive."""
        if not request.root_path.startswith("/"):
            raise unknown(f"path is not absolute {request.root_path}")
        path = self._resolve(request.root_path)
        if not path.is_file():
            raise not_simulated("copying a directory")
        archive = io.BytesIO()
        with tarfile.open(fileobj=archive, mode="w:gz") as tar:
            tar.add(path, arcname=path.name)
        archive.seek(0)
        while part := archive.read(_PART_BYTES):
            yield part

    async def list_files(self, call: Call, request: machine_pb2.ListRequest) -> AsyncIterator[machine_pb2.FileInfo]:
        for entry in files.list_files(self._node, request):
            yield entry

    def _resolve(self, path: str) -> Path:
        try:
            return files.resolve(self._node, path)
        except OSError as error:
            raise CallError(Status.NOT_FOUND, f"stat {path}: {files.go_message(error)}") from error

    async def kubeconfig(self, call: Call, request: common_pb2.Nothing) -> AsyncIterator[bytes]:
        """Stream an admin kubeconfig as a gzipped, unterminated tar archive.

        Talos closes only the gzip writer, so the archive has no padding or end-of-archive blocks (v1alpha1_server.go,
        observed on Talos 1.13.9).
        """
        if not self._node.is_control_plane:
            raise CallError(Status.UNIMPLEMENTED, "kubeconfig is only available on control plane nodes")
        body = self._node.kubeconfig().encode()
        entry = tarfile.TarInfo("kubeconfig")
        entry.size = len(body)
        entry.mode = 0o600
        entry.mtime = time.time()
        yield gzip.compress(entry.tobuf(tarfile.USTAR_FORMAT) + body)

    async def reboot(self, call: Call, request: machine_pb2.RebootRequest) -> machine_pb2.RebootResponse:
        if self._node.settings.mode == "container":
            raise CallError(Status.FAILED_PRECONDITION, "method is not supported in container mode")
        actor_id = self._machine.start_sequence("reboot")
        return machine_pb2.RebootResponse(messages=[machine_pb2.Reboot(actor_id=actor_id)])

    async def reset(self, call: Call, request: machine_pb2.ResetRequest) -> machine_pb2.ResetResponse:
        """Validate the request and start the reset in the background.

        Unsafe requests are rejected. On a real node, a reset without labels wipes the entire disk, a graceful reset
        waits for quorum, and a reset without a reboot leaves the machine powered off.
        """
        labels = [spec.label for spec in request.system_partitions_to_wipe if spec.wipe]
        if request.graceful or not request.reboot or not labels or not set(labels) <= {"EPHEMERAL", "ETCD"}:
            raise not_simulated("a reset that the machine cannot recover from automatically")
        for label in labels:
            self._raise_if_not_wipeable(label, labels)
        self._machine.stage = "resetting"
        actor_id = self._machine.start_sequence("reset", wipes=labels, expects_watcher=call.is_from_talosctl)
        return machine_pb2.ResetResponse(messages=[machine_pb2.Reset(actor_id=actor_id)])

    def _raise_if_not_wipeable(self, label: str, labels: Collection[str]) -> None:
        """Only partitions can be wiped. Since Talos 1.14, a directory is accepted together with its partition."""
        volumes = list_volumes(self._node)
        if label not in volumes:
            name = f"VolumeStatuses.block.talos.dev(runtime/{label}@undefined)"
            raise unknown(f'failed to get volume status with label "{label}": resource {name} doesn\'t exist')
        if volumes[label].device:
            return
        if not self._node.release.has_system_partitions:
            raise unknown(f'failed to reset: volume "{label}" is not located')
        if not volumes["EPHEMERAL"].device:
            raise unknown(f'failed to reset: volume "{label}" is not located and doesn\'t reside on another volume')
        if "EPHEMERAL" not in labels:
            raise unknown(
                f'failed to reset: volume "{label}" resides on volume "EPHEMERAL", '
                f'and therefore "{label}" cannot be wiped without wiping "EPHEMERAL"'
            )
