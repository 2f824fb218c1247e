"""Measures the CPU time that change recording costs the operator and the etcd member.

A client sends transactions to one member at a constant rate, first without recording and then while the operator stores
an encrypted segment every second. All three processes share the CPUs. The lag is the time from the last write until all
changes are in the store.

    PYTHONPATH=tests:. .venv/bin/python tests/bench/bench_recording.py [--rate 10000] [--together 10] [--seconds 20]
        [--smallest]
"""

from __future__ import annotations

import argparse
import os
import tempfile
import time
from collections import deque
from pathlib import Path
from typing import Any

import grpc

from etcd_dr.domain.protobuf import encode_field, parse_protobuf
from real.peers.local_cluster import ClusterSettings, LocalCluster, preferred_etcd_binaries
from real.recording_harness import LiveRecordingHarness

VALUE_BYTES = 535  # The size of a node Lease, which is the most frequent write in Kubernetes.
KEYS = 5000
MAX_IN_FLIGHT = 256
_TICKS = os.sysconf("SC_CLK_TCK")


class Writer:
    """Sends concurrent transactions of several puts over one connection."""

    def __init__(self, cluster: LocalCluster, *, batch_size: int) -> None:
        tls = cluster.client_tls
        credentials = grpc.ssl_channel_credentials(
            tls.ca.read_bytes(), tls.key.read_bytes(), tls.certificate.read_bytes()
        )
        self._channel = grpc.secure_channel(cluster.endpoints[0].removeprefix("https://"), credentials)
        self._send: Any = self._channel.unary_unary("/etcdserverpb.KV/Txn")
        self._batch_size = batch_size
        self._requests = [_transaction(first, batch_size) for first in range(0, KEYS, batch_size)]

    def write(self, *, rate: int, seconds: float) -> tuple[int, float, int]:
        """Return the number of changes written, the elapsed seconds and the last revision."""
        started = time.monotonic()
        sent = 0
        pending = deque[Any]()
        revision = 0
        while (now := time.monotonic() - started) < seconds:
            while sent * self._batch_size < now * rate and len(pending) < MAX_IN_FLIGHT:
                pending.append(self._send.future(self._requests[sent % len(self._requests)]))
                sent += 1
            if pending and (pending[0].done() or len(pending) == MAX_IN_FLIGHT):
                revision = max(revision, _revision(pending.popleft().result()))
            else:
                time.sleep(0.0005)
        revision = max([revision, *(_revision(response.result()) for response in pending)])
        return sent * self._batch_size, time.monotonic() - started, revision


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rate", type=int, default=10_000, help="write this many changes per second")
    parser.add_argument("--together", type=int, default=10, help="put this many changes in each transaction")
    parser.add_argument("--seconds", type=float, default=20.0)
    parser.add_argument("--smallest", action="store_true", help="run for a second as a smoke test")
    options = parser.parse_args()
    rate = 500 if options.smallest else options.rate
    seconds = 1.0 if options.smallest else options.seconds
    binaries = preferred_etcd_binaries(os.environ)
    settings = ClusterSettings(size=1)
    with (
        tempfile.TemporaryDirectory() as directory,
        LocalCluster(Path(directory) / "etcd", binaries=binaries, settings=settings) as cluster,
    ):
        (Path(directory) / "recording").mkdir()
        harness = LiveRecordingHarness(cluster, Path(directory) / "recording")
        writer = Writer(cluster, batch_size=options.together)
        member_pid = cluster.members[0].pid or 0
        writer.write(rate=rate, seconds=seconds / 4)
        baseline = measure(writer, member_pid, rate=rate, seconds=seconds)
        operator = harness.start_operator()
        harness.wait_until_recording()
        cpu_before = cpu_seconds(operator.process.pid)
        recorded = measure(writer, member_pid, rate=rate, seconds=seconds)
        last_write_at = time.monotonic()
        harness.wait_until_stored(recorded.revision, seconds=600)
        lag_seconds = time.monotonic() - last_write_at
        operator_cpu_ms = (cpu_seconds(operator.process.pid) - cpu_before) / recorded.changes * 1e6
        operator.stop()
    print(f"{recorded.rate:.0f} changes per second, {options.together} per transaction, lag {lag_seconds:.1f} s")
    print(f"operator CPU per 1,000 changes: {operator_cpu_ms:.0f} ms")
    print(
        f"etcd CPU per 1,000 changes: {baseline.cpu_ms_per_thousand:.0f} ms without recording, "
        f"{recorded.cpu_ms_per_thousand:.0f} ms with recording"
    )


class Measurement:
    def __init__(self, changes: int, seconds: float, revision: int, cpu: float) -> None:
        self.changes = changes
        self.revision = revision
        self.rate = changes / seconds
        self.cpu_ms_per_thousand = cpu / changes * 1e6


def measure(writer: Writer, member_pid: int, *, rate: int, seconds: float) -> Measurement:
    cpu_before = cpu_seconds(member_pid)
    changes, elapsed, revision = writer.write(rate=rate, seconds=seconds)
    return Measurement(changes, elapsed, revision, cpu_seconds(member_pid) - cpu_before)


def cpu_seconds(pid: int) -> float:
    """Return the CPU time of a running process, excluding its children."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / _TICKS


def _transaction(first: int, batch_size: int) -> bytes:
    """Return a TxnRequest of puts (etcd: rpc.proto: success 2, request_put 2, key 1, value 2)."""
    puts = b""
    for number in range(first, first + batch_size):
        key = b"/registry/leases/kube-node-lease/node-%06d" % (number % KEYS)
        put = encode_field(1, key) + encode_field(2, os.urandom(VALUE_BYTES))
        puts += encode_field(2, encode_field(2, put))
    return puts


def _revision(response: bytes) -> int:
    return parse_protobuf(parse_protobuf(response).byte_strings[1]).integers[3]


if __name__ == "__main__":
    main()
