"""Gives the recovery steps access to the Talos nodes."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path

from etcd_dr.domain.digest import Digest
from etcd_dr.domain.snapshots.limits import UNLIMITED_SECONDS
from etcd_dr.domain.talos.node_state import DATABASE_FILE, TalosReport
from etcd_dr.domain.text import join_host_port
from etcd_dr.errors import EtcdError, UsageError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.etcd import EtcdConnector
from etcd_dr.ports.kubernetes import ApiAccess
from etcd_dr.ports.talos import TalosAdmin, TalosFleet, TalosNode
from etcd_dr.workflows.reconnect import repeat_if_dropped
from etcd_dr.workflows.recovery.steps.execution import PlatformAccess, RecoveryExecution, RecoveryPorts, ResultT

API_SERVER_PORT = 6443


@dataclass(frozen=True, slots=True)
class TalosAccess(PlatformAccess):
    """Reaches the nodes and their members through the machine API.

    Attributes:
        read_config_files: Returns the user's machine configurations by their paths.
        confirmed_fingerprints: The certificates that the user has confirmed in place of those in the plan, by node.
    """

    fleet: TalosFleet
    read_config_files: Callable[[], Mapping[str, bytes]] = dict
    confirmed_fingerprints: Mapping[str, str] = field(default_factory=dict)

    timeout_hint = hint("Check the nodes:", ShellCommand("etcd-dr doctor"))

    def connector(self, ports: RecoveryPorts) -> EtcdConnector:
        return ports.tools.connector

    def is_transient(self, error: EtcdError) -> bool:
        """Return True, because the machine API does not report why etcd rejected a request."""
        return True

    def read_database(self, node: str, write: Callable[[bytes], object], execution: RecoveryExecution) -> None:
        with open_talos_node(execution, node) as connection:
            _read_file(execution, connection, DATABASE_FILE, write)

    def read_key_files(self, node: str, execution: RecoveryExecution) -> list[bytes]:
        with open_talos_node(execution, node) as connection:
            return [connection.machine_config(deadline=execution.limits.call_deadline)]

    def list_nodes(self, ports: RecoveryPorts) -> Sequence[str]:
        return self.fleet.nodes()

    def api_access(self, node: str, ports: RecoveryPorts) -> ApiAccess:
        with closing(self.fleet.open(node)) as connection:
            return read_api_access(connection, deadline=ports.limits.call_deadline)


def read_api_access(node: TalosNode, *, deadline: float) -> ApiAccess:
    address = join_host_port(TalosReport(node.address).host, API_SERVER_PORT)
    return ApiAccess(f"https://{address}", node.kubeconfig(deadline=deadline))


def talos_access(ports: RecoveryPorts) -> TalosAccess:
    """Return the access to the nodes. Raises UsageError if the configuration is not for Talos."""
    if not isinstance(ports.access, TalosAccess):
        raise UsageError(
            "the plan is for Talos, but the configuration does not specify how to connect to Talos",
            next_step="Resume with the configuration that was used to create the plan, or specify --talosconfig "
            "FILE --talos-nodes IP,IP,IP.",
        )
    return ports.access


def with_confirmed_fingerprints(ports: RecoveryPorts, fingerprints: Mapping[str, str]) -> RecoveryPorts:
    if not fingerprints:
        return ports
    return replace(ports, access=replace(talos_access(ports), confirmed_fingerprints=fingerprints))


def using_etcd_api(execution: RecoveryExecution) -> RecoveryExecution | None:
    """Return an execution that reaches the members through the etcd API, or None if that API is not configured."""
    if execution.ports.etcd is None:
        return None
    return replace(execution, ports=replace(execution.ports, access=PlatformAccess()))


@contextmanager
def open_talos_node(execution: RecoveryExecution, name: str) -> Iterator[TalosAdmin]:
    with closing(talos_access(execution.ports).fleet.open(name)) as node:
        yield node


def run_transfer(execution: RecoveryExecution, name: str, transfer: Callable[[TalosAdmin], ResultT]) -> ResultT:
    """Run a transfer. If its connection drops or stalls, wait until the node responds, and start it again."""

    def attempt() -> ResultT:
        with open_talos_node(execution, name) as node:
            return transfer(node)

    def contact() -> None:
        with open_talos_node(execution, name) as node:
            node.version(deadline=execution.limits.call_deadline)

    def wait_for_node(error: EtcdError) -> None:
        execution.warn("recovery.transfer_broken", node=name, error=error)
        execution.ports.on_wait(f"retrying an interrupted transfer: {error}")
        execution.ports.pause(execution.limits.poll_interval_seconds)
        execution.retry(contact, seconds=execution.limits.reboot_deadline)

    return repeat_if_dropped(attempt, before_retry=wait_for_node, repeats_stalled=True)


def save_talos_file(
    execution: RecoveryExecution, name: str, source: str, path: Path, *, total_bytes: int | None
) -> tuple[Digest, int]:
    """Download a file from a Talos node, and return its digest and size.

    The caller must check for truncation, because Talos reports a failed read as the end of the file.
    """

    def download(node: TalosAdmin) -> tuple[Digest, int]:
        with execution.context.phase(f"copying from {name}", total_bytes=total_bytes):
            return execution.save(path, partial(_read_file, execution, node, source))

    return run_transfer(execution, name, download)


def _read_file(execution: RecoveryExecution, node: TalosAdmin, source: str, write: Callable[[bytes], object]) -> None:
    limits = execution.limits
    with (
        node.read_stream(source, stall_deadline=limits.stall_deadline, total_deadline=UNLIMITED_SECONDS) as stream,
        execution.context.cancellation.on_cancel(stream.cancel),
    ):
        for chunk in stream:
            write(chunk.blob)
            execution.context.progress.advance(len(chunk.blob))
