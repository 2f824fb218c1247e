"""What recording every change costs: the operator's processor time, and the member's, with and without a watch on it.

A writer sends transactions at a steady pace to one member, first while nobody watches, then while `etcd-dr operator` records, encrypts and
stores in segments of a second. All three share the processors. Behind means: how long after the last write all of it was in the store.

    PYTHONPATH=tests:. .venv/bin/python tests/bench/bench_recording.py [--rate 10000] [--together 10] [--seconds 20] [--smallest]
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
from real.recording_rig import RecordingRig

VALUE_BYTES = 535  # a Lease of a node, which is most of what Kubernetes writes
KEYS = 5000
UNDER_WAY = 256
_TICKS = os.sysconf("SC_CLK_TCK")


class Writer:
    """Sends transactions of several puts, many at a time, over one connection."""

    def __init__(self, cluster: LocalCluster, *, together: int) -> None:
        tls = cluster.client_tls
        credentials = grpc.ssl_channel_credentials(
            tls.ca.read_bytes(), tls.key.read_bytes(), tls.certificate.read_bytes()
        )
        self._channel = grpc.secure_channel(cluster.endpoints[0].removeprefix("https://"), credentials)
        self._send: Any = self._channel.unary_unary("/etcdserverpb.KV/Txn")
        self._together = together
        self._requests = [_transaction(first, together) for first in range(0, KEYS, together)]

    def write(self, *, rate: int, seconds: float) -> tuple[int, float, int]:
        """Return how many changes were written, in how many seconds, and the last revision."""
        begun, sent, answers = time.monotonic(), 0, deque[Any]()
        revision = 0
        while (now := time.monotonic() - begun) < seconds:
            while sent * self._together < now * rate and len(answers) < UNDER_WAY:
                answers.append(self._send.future(self._requests[sent % len(self._requests)]))
                sent += 1
            if answers and (answers[0].done() or len(answers) == UNDER_WAY):
                revision = max(revision, _revision(answers.popleft().result()))
            else:
                time.sleep(0.0005)
        revision = max([revision, *(_revision(answer.result()) for answer in answers)])
        return sent * self._together, time.monotonic() - begun, revision


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rate", type=int, default=10_000, help="changes a second")
    parser.add_argument("--together", type=int, default=10, help="changes in one transaction")
    parser.add_argument("--seconds", type=float, default=20.0)
    parser.add_argument("--smallest", action="store_true", help="for a second, to see that all of it runs")
    asked = parser.parse_args()
    rate, seconds = (500, 1.0) if asked.smallest else (asked.rate, asked.seconds)
    binaries = preferred_etcd_binaries(os.environ)
    settings = ClusterSettings(size=1)
    with (
        tempfile.TemporaryDirectory() as directory,
        LocalCluster(Path(directory) / "etcd", binaries=binaries, settings=settings) as cluster,
    ):
        (Path(directory) / "rig").mkdir()
        rig = RecordingRig(cluster, Path(directory) / "rig")
        writer = Writer(cluster, together=asked.together)
        member = cluster.members[0].pid or 0
        writer.write(rate=rate, seconds=seconds / 4)
        alone = measure(writer, member, rate=rate, seconds=seconds)
        operator = rig.operator()
        rig.wait_until_recording()
        used = cpu_seconds(operator.process.pid)
        watched = measure(writer, member, rate=rate, seconds=seconds)
        ended = time.monotonic()
        rig.wait_until_stored(watched.revision, seconds=600)
        behind = time.monotonic() - ended
        recording = (cpu_seconds(operator.process.pid) - used) / watched.changes * 1e6
        operator.stop()
    print(
        f"{watched.pace:.0f} changes a second, {asked.together} in a transaction: in the store {behind:.1f} s after the last one"
    )
    print(f"recording a thousand changes: {recording:.0f} ms of processor time")
    print(
        f"etcd for a thousand changes: {alone.cost:.0f} ms of processor time alone, {watched.cost:.0f} ms while it is watched"
    )


class Measured:
    def __init__(self, changes: int, seconds: float, revision: int, cpu: float) -> None:
        self.changes, self.revision = changes, revision
        self.pace, self.cost = changes / seconds, cpu / changes * 1e6


def measure(writer: Writer, member: int, *, rate: int, seconds: float) -> Measured:
    used = cpu_seconds(member)
    changes, took, revision = writer.write(rate=rate, seconds=seconds)
    return Measured(changes, took, revision, cpu_seconds(member) - used)


def cpu_seconds(pid: int) -> float:
    """Return the processor time that a running process has had, its ended children left out."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / _TICKS


def _transaction(first: int, together: int) -> bytes:
    """Return a TxnRequest of puts (etcd: rpc.proto: success 2, request_put 2, key 1, value 2)."""
    puts = b""
    for number in range(first, first + together):
        key = b"/registry/leases/kube-node-lease/node-%06d" % (number % KEYS)
        put = encode_field(1, key) + encode_field(2, os.urandom(VALUE_BYTES))
        puts += encode_field(2, encode_field(2, put))
    return puts


def _revision(answer: bytes) -> int:
    return parse_protobuf(parse_protobuf(answer).byte_strings[1]).integers[3]


if __name__ == "__main__":
    main()
