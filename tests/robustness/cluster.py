"""etcd members on the `local` platform. etcd-dr also starts and stops them, so they are found by their data directory."""

from __future__ import annotations

import base64
import contextlib
import errno
import http.client
import json
import secrets
import signal
import socket
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import psutil

from etcd_dr.adapters.processes import etcd_data_dir_matcher, find_process
from robustness.database import Contents, read_database, read_used_part
from robustness.ledger import PREFIX
from robustness.transcript import WAIT_SECONDS, HarnessError, wait_for

ELECTION_SECONDS = 0.5
_RESERVATION_PORT = 4000


@contextlib.contextmanager
def reserve_loopback_address() -> Iterator[str]:
    """Reserve an address for one round, so that no other round can take the port of a stopped member."""
    with socket.socket() as reservation:
        while True:
            address = f"127.{secrets.randbelow(100) + 100}.{secrets.randbelow(256)}.{secrets.randbelow(254) + 1}"
            try:
                reservation.bind((address, _RESERVATION_PORT))
                break
            except OSError as error:
                if error.errno != errno.EADDRINUSE:
                    raise
        yield address


def encode(value: bytes) -> str:
    return base64.b64encode(value).decode()


@dataclass(frozen=True)
class Response(Contents):
    cluster_id: str


class Member:
    def __init__(self, name: str, directory: Path, address: str, port: int) -> None:
        self.name = name
        self.address = address
        self.port = port
        self.url = f"http://{address}:{port}"
        self.peer_url = f"http://{address}:{port + 1000}"
        self.directory = directory / name
        self.data_dir = self.directory / "data"
        self.database = self.data_dir / "member/snap/db"
        self.command: list[str] = []
        self.is_accessible = True
        self.is_destroyed = False
        self._child: subprocess.Popen[bytes] | None = None
        self._frozen: psutil.Process | None = None
        self.directory.mkdir(parents=True)

    def set_accessible(self, is_accessible: bool) -> None:
        """Allow or prevent etcd-dr's access to the node. The member's ports are not affected."""
        self.is_accessible = is_accessible
        node = {"etcd": self.command, "log": str(self.directory / "etcd.log")}
        (self.directory / "node.json").write_text(json.dumps(node) if is_accessible else "{")

    def start(self) -> None:
        with (self.directory / "etcd.log").open("ab") as log:
            streams = {"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log}
            child = self._child = subprocess.Popen(self.command, env={}, start_new_session=True, **streams)
        wait_for(lambda: self.is_running or child.poll() is not None, f"the process of {self.name}")

    @property
    def is_running(self) -> bool:
        return self.send_signal(None)

    @property
    def pid(self) -> int | None:
        process = find_process(etcd_data_dir_matcher(self.data_dir))
        if process is None:
            return None
        with process:
            return process.pid

    @property
    def is_frozen(self) -> bool:
        try:
            return self._frozen is not None and self._frozen.status() == psutil.STATUS_STOPPED
        except psutil.NoSuchProcess:
            return False

    def send_signal(self, number: signal.Signals | None) -> bool:
        """Signal the member's process, and return whether it exists. After SIGKILL, wait for its exit."""
        process = find_process(etcd_data_dir_matcher(self.data_dir))
        if process is None:
            return False
        with process:
            if number is signal.SIGSTOP:
                self._frozen = psutil.Process(process.pid)
            if number is not None:
                process.send_signal(number)
            if number is signal.SIGKILL and not process.wait(WAIT_SECONDS):
                raise HarnessError(f"{self.name} is still running after SIGKILL")
        return True

    def kill(self) -> None:
        while self.send_signal(signal.SIGKILL):
            pass
        if self._child is not None:
            self._child.wait(WAIT_SECONDS)

    @property
    def wal_files(self) -> list[Path]:
        return sorted(self.data_dir.glob("member/wal/*.wal"))

    def read_disk(self) -> Contents | None:
        return read_database(read_used_part(self.database))

    def call(self, path: str, request: dict[str, Any], *, timeout: float = 2.0) -> dict[str, Any] | None:
        """Call etcd's JSON gateway. Return None after an error or a timeout, even if the request was applied."""
        if self.is_frozen:
            return None
        with contextlib.closing(http.client.HTTPConnection(self.address, self.port, timeout=timeout)) as connection:
            try:
                # With this header, a member without a leader fails immediately instead of waiting for an election.
                headers = {} if request.get("serializable") else {"Grpc-Metadata-Hasleader": "true"}
                connection.request("POST", f"/v3/{path}", json.dumps(request), headers)
                response = connection.getresponse()
                return json.load(response) if response.status == 200 else None
            except (OSError, http.client.HTTPException):
                return None

    def read_status(self) -> dict[str, Any]:
        """Return the member's status as soon as it knows a leader."""

        def read_with_leader() -> dict[str, Any] | None:
            status = self.call("maintenance/status", {})
            return status if status and "leader" in status else None

        return wait_for(read_with_leader, f"{self.name} to know a leader")

    def read(self, *, needs_quorum: bool = True) -> Response | None:
        request = {"key": encode(PREFIX), "range_end": encode(PREFIX + b"\xff"), "serializable": not needs_quorum}
        response = self.call("kv/range", request)
        if response is None:
            return None
        data = {base64.b64decode(kv["key"]): base64.b64decode(kv.get("value", "")) for kv in response.get("kvs", ())}
        return Response(int(response["header"]["revision"]), data, response["header"]["cluster_id"])


class Cluster:
    def __init__(self, names: list[str], directory: Path, *, etcd: Path, address: str, first_port: int) -> None:
        self.directory = directory
        self.members = [Member(name, directory, address, first_port + index) for index, name in enumerate(names)]
        self._etcd = etcd
        self.quorum = len(names) // 2 + 1
        for member in self.members:
            self._set_command(member, self.members, state="new")

    def _set_command(self, member: Member, peers: list[Member], *, state: str) -> None:
        member.command = [
            str(self._etcd),
            f"--name={member.name}",
            f"--data-dir={member.data_dir}",
            f"--listen-client-urls={member.url}",
            f"--advertise-client-urls={member.url}",
            f"--listen-peer-urls={member.peer_url}",
            f"--initial-advertise-peer-urls={member.peer_url}",
            f"--initial-cluster={','.join(f'{peer.name}={peer.peer_url}' for peer in peers)}",
            f"--initial-cluster-state={state}",
            f"--heartbeat-interval={ELECTION_SECONDS * 100:.0f}",
            f"--election-timeout={ELECTION_SECONDS * 1000:.0f}",
            "--logger=zap",
        ]
        member.set_accessible(True)

    def add_member(self, port: int, *, peers: list[Member]) -> Member:
        """Add a member on a new node to the cluster of `peers`, and wait until it serves."""
        first = peers[0]
        member = Member(f"m{port}", self.directory, first.address, port)

        def is_added() -> bool:
            first.call("cluster/member/add", {"peerURLs": [member.peer_url]})
            return member.peer_url in str(first.call("cluster/member/list", {}))

        wait_for(is_added, f"{member.name} to be added")
        self._set_command(member, [*peers, member], state="existing")
        self.members.append(member)
        wait_for(lambda: member.read() if member.is_running else member.start(), f"{member.name} to join")
        return member

    def remove_member(self, member: Member, *, through: Member) -> None:
        """Remove a member from etcd's member list, and stop it. Its node remains."""

        def is_removed() -> bool:
            listed = (through.call("cluster/member/list", {}) or {}).get("members", [])
            ids = [entry["ID"] for entry in listed if member.peer_url in entry["peerURLs"]]
            for member_id in ids:
                through.call("cluster/member/remove", {"ID": member_id})
            return bool(listed) and not ids

        wait_for(is_removed, f"{member.name} to be removed")
        member.kill()

    def __getitem__(self, name: str) -> Member:
        return next(member for member in self.members if member.name == name)

    def read_all(self, *, needs_quorum: bool = True) -> dict[Member, Response]:
        """Return the data of each member that responds."""
        with ThreadPoolExecutor() as pool:
            responses = pool.map(lambda member: member.read(needs_quorum=needs_quorum), self.members)
            return {member: response for member, response in zip(self.members, responses, strict=True) if response}

    def kill(self) -> None:
        for member in self.members:
            member.kill()


def bootstrap(members: list[Member]) -> None:
    for member in members:
        member.start()
    for member in members:
        wait_for(member.read, f"{member.name} to serve")
