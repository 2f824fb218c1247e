"""Compares `etcd-dr keys restore` with a loop of single puts, for 100,000 deleted keys with incompressible 1 KB values.

Each measurement uses a new etcd cluster with mutual TLS and fsync. The loop uses one open gRPC connection, and its
requests are serialized in advance. The time of etcd-dr covers the entire process, including start-up, reading the
source, the encrypted undo record and the read-back. The table shows median times and the highest memory use.

    PYTHONPATH=tests:. .venv/bin/python tests/bench/bench_keys.py [--rounds 3] [--keys N] [--members 3] [--smallest]
"""

from __future__ import annotations

import argparse
import os
import random
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from statistics import median

import grpc

from bench.etcd_files import BENCH_DIRECTORY
from bench.private_memory import PrivateMemory
from bench.processor_time import child_cpu_seconds
from bench.programs import PROGRAM
from bench.rounds import format_ratio
from builders.command_line import CommandLine
from etcd_dr.adapters.etcd.proto import rpc_pb2
from real.etcd_command_line import etcdctl_environment
from real.peers.local_cluster import ClusterSettings, LocalCluster, preferred_etcd_binaries, revision_of, to_base64

PREFIX = b"/app/"
PREFIX_END = b"/app0"
SOURCES = {
    "history": ("--before-deletion",),
    "history, JSON output": ("--before-deletion", "-o", "json"),
    "snapshot": ("--from", "latest"),
}


@dataclass(frozen=True, slots=True)
class Measurement:
    seconds: float
    cpu_seconds: float
    private_bytes: int


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--keys", type=int, default=100_000)
    parser.add_argument("--value-bytes", type=int, default=1024)
    parser.add_argument("--members", type=int, default=3)
    parser.add_argument("--smallest", action="store_true", help="run one round with 300 keys and one member")
    if parser.parse_args().smallest:
        parser.set_defaults(rounds=1, keys=300, members=1)
    options = parser.parse_args()
    generator = random.Random(0)
    values = {
        PREFIX + b"routes/%08d" % index: generator.randbytes(options.value_bytes) for index in range(options.keys)
    }

    put_times = []
    restores: dict[str, list[Measurement]] = {source: [] for source in SOURCES}
    for _ in range(options.rounds):
        with start_cluster(options.members) as cluster:
            put_times.append(measure_single_puts(cluster, values))
        for source, measurements in restores.items():
            with start_cluster(options.members) as cluster:
                measurements.append(measure_restore(cluster, values, source))

    put_seconds = median(put_times)
    print("| source | keys | members | etcd-dr s | CPU s | peak private MB | single puts s | ratio |")
    print("| --- | ---: | ---: | ---: | ---: | ---: | ---: | ---: |")
    for source, measurements in restores.items():
        seconds = median(result.seconds for result in measurements)
        cpu_seconds = median(result.cpu_seconds for result in measurements)
        peak_mb = max(result.private_bytes for result in measurements) / 1e6
        ratio = format_ratio((result.seconds for result in measurements), put_times, digits=3)
        print(
            f"| {source} | {options.keys} | {options.members} | {seconds:.1f} | {cpu_seconds:.1f} | {peak_mb:.0f} "
            f"| {put_seconds:.1f} | {ratio} |"
        )
    return 0


@contextmanager
def start_cluster(member_count: int) -> Iterator[LocalCluster]:
    BENCH_DIRECTORY.mkdir(exist_ok=True)
    settings = ClusterSettings(size=member_count, durable=True, heartbeat_milliseconds=100, election_milliseconds=1000)
    with (
        tempfile.TemporaryDirectory(prefix="keys-", dir=BENCH_DIRECTORY) as directory,
        LocalCluster(Path(directory), binaries=preferred_etcd_binaries(os.environ), settings=settings) as cluster,
    ):
        yield cluster


def connect_to_leader(cluster: LocalCluster) -> grpc.Channel:
    """Connect to the leader, so that the single puts are not slowed by forwarding."""
    tls = cluster.client_tls
    credentials = grpc.ssl_channel_credentials(tls.ca.read_bytes(), tls.key.read_bytes(), tls.certificate.read_bytes())
    options = [("grpc.max_receive_message_length", -1), ("grpc.enable_http_proxy", 0)]
    for member in cluster.members:
        with member.gateway(timeout_seconds=60) as gateway:
            status = gateway.call("/v3/maintenance/status", {})
        if status.get("leader") == status["header"]["member_id"]:
            channel = grpc.secure_channel(member.endpoint.removeprefix("https://"), credentials, options)
            grpc.channel_ready_future(channel).result(timeout=60)
            return channel
    raise SystemExit("the cluster has no leader")


def measure_single_puts(cluster: LocalCluster, values: dict[bytes, bytes]) -> float:
    requests = [rpc_pb2.PutRequest(key=key, value=value).SerializeToString() for key, value in values.items()]
    with connect_to_leader(cluster) as channel:
        put = channel.unary_unary("/etcdserverpb.KV/Put")
        started = time.perf_counter()
        for request in requests:
            put(request)
        return time.perf_counter() - started


def measure_restore(cluster: LocalCluster, values: dict[bytes, bytes], source: str) -> Measurement:
    cli = CommandLine(cluster.directory)
    identity = cluster.directory / "etcd-dr.key"
    recipient = cli("config", "keygen", "--to", identity).out.strip()
    flags = ("--store", cli.store, "--recipient", recipient, "--identity", str(identity))
    load_keys(cluster, values)
    if source == "snapshot":
        run(cluster, "snapshot", "save", *flags)
    with cluster.members[0].gateway(timeout_seconds=120) as gateway:
        response = gateway.call("/v3/kv/deleterange", {"key": to_base64(PREFIX), "range_end": to_base64(PREFIX_END)})
        if source == "snapshot":
            gateway.call("/v3/kv/compaction", {"revision": revision_of(response), "physical": True})

    measurement = run(cluster, "keys", "restore", "--prefix", PREFIX.decode(), *SOURCES[source], "--yes", *flags)

    if read_keys(cluster) != values:
        raise SystemExit(f"the keys that were restored from the {source} differ from the original keys")
    return measurement


def load_keys(cluster: LocalCluster, values: dict[bytes, bytes]) -> None:
    operations = [{"request_put": {"key": key, "value": value}} for key, value in values.items()]
    with connect_to_leader(cluster) as channel:
        commit = channel.unary_unary("/etcdserverpb.KV/Txn")
        for start in range(0, len(operations), 100):
            commit(rpc_pb2.TxnRequest(success=operations[start : start + 100]).SerializeToString())


def read_keys(cluster: LocalCluster) -> dict[bytes, bytes]:
    request = rpc_pb2.RangeRequest(key=PREFIX, range_end=PREFIX_END)
    with connect_to_leader(cluster) as channel:
        response = channel.unary_unary("/etcdserverpb.KV/Range")(request.SerializeToString())
    return {record.key: record.value for record in rpc_pb2.RangeResponse.FromString(response).kvs}


def run(cluster: LocalCluster, *arguments: str) -> Measurement:
    command = [PROGRAM, *arguments]
    environment = etcdctl_environment(cluster) | {"ETCD_DR_SCRATCH_DIR": str(cluster.directory)}
    cpu_before = child_cpu_seconds()
    started = time.perf_counter()
    process = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, env=environment, text=True)
    with PrivateMemory(process.pid, tree_every=10) as memory:
        _, errors = process.communicate()
    seconds = time.perf_counter() - started
    if process.returncode:
        raise SystemExit(f"etcd-dr {' '.join(arguments)} failed with status {process.returncode}: {errors}")
    return Measurement(seconds, child_cpu_seconds() - cpu_before, memory.peak_bytes)


if __name__ == "__main__":
    sys.exit(main())
