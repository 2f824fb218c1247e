"""Measures how snapshots, HashKV and health checks affect the write latency and CPU use of etcd members.

Three local members use mutual TLS, and one client for each member sends small sequential puts. Each round measures an
idle period, an etcdctl snapshot, HashKV on one member, and an etcd-dr snapshot without and with HashKV. By default,
etcd-dr requests HashKV from one follower during the transfer, which competes for the same CPUs here, and from the other
follower afterward.

"Slowest member" is the member with the longest put, and "others" are the other two. CPU time excludes the puts.

    PYTHONPATH=tests:. .venv/bin/python tests/bench/bench_members.py [--keys 72000] [--rounds 5] [--smallest]
"""

from __future__ import annotations

import argparse
import contextlib
import os
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import grpc
import yaml

from bench.bench_recording import cpu_seconds
from bench.bench_save import recipient
from bench.etcd_files import SMALLEST, Dataset, fill
from bench.kubernetes_values import pod_value
from etcd_dr.domain.protobuf import encode_field
from fakes.etcd_section import etcd_section
from real.operator_process import OperatorUnderTest
from real.peers.local_cluster import ClusterSettings, LocalCluster, preferred_etcd_binaries

PODS = Dataset("pods", 72_000, 1024, make_value=pod_value)
PUT = encode_field(1, b"/registry/leases/bench") + encode_field(2, b"x" * 500)
FLAGS = ("--max-txn-ops=20000", "--max-request-bytes=33554432", "--quota-backend-bytes=8589934592")


class Writers:
    """One writer for each member. `latencies_ms` holds each writer's put latencies since the last `reset`."""

    def __init__(self, channels: Sequence[grpc.Channel]) -> None:
        self.latencies_ms: list[list[float]] = [[] for _ in channels]
        self._stopped = threading.Event()
        self._threads = [
            threading.Thread(target=self._write, args=(number, channel.unary_unary("/etcdserverpb.KV/Put")))
            for number, channel in enumerate(channels)
        ]

    def __enter__(self) -> Writers:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *exc_info: object) -> None:
        self._stopped.set()
        for thread in self._threads:
            thread.join()

    def reset(self) -> None:
        self.latencies_ms = [[] for _ in self.latencies_ms]

    def _write(self, number: int, put: Any) -> None:
        while not self._stopped.wait(0.005):
            started = time.perf_counter()
            with contextlib.suppress(grpc.RpcError):  # The latency of a failed put also counts.
                put(PUT, timeout=60)
            self.latencies_ms[number].append((time.perf_counter() - started) * 1e3)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--keys", type=int, default=PODS.key_count)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--smallest", action="store_true", help="run one round with a few keys as a smoke test")
    options = parser.parse_args()
    dataset = replace(PODS, key_count=options.keys)
    rounds = options.rounds
    seconds = 60.0
    if options.smallest:
        dataset = SMALLEST
        rounds = 1
        seconds = 3.0
    binaries = preferred_etcd_binaries(os.environ)
    with (
        tempfile.TemporaryDirectory() as directory,
        LocalCluster(Path(directory) / "etcd", binaries=binaries, settings=ClusterSettings(flags=FLAGS)) as cluster,
    ):
        channels = [channel_to(cluster, endpoint) for endpoint in cluster.endpoints]
        fill(channels[0], dataset)
        print(f"{dataset.key_count} keys, {database_bytes(cluster) / 1e6:.0f} MB")
        measure_snapshots(cluster, channels, Path(directory), rounds=rounds)
        measure_operator(cluster, Path(directory), seconds=seconds)


def measure_snapshots(cluster: LocalCluster, channels: Sequence[grpc.Channel], directory: Path, *, rounds: int) -> None:
    tls = cluster.client_tls
    flags = [
        f"--endpoints={cluster.endpoints[0]}",
        f"--cacert={tls.ca}",
        f"--cert={tls.certificate}",
        f"--key={tls.key}",
    ]
    configuration = directory / "etcd-dr.yaml"
    configuration.write_text(yaml.safe_dump(build_config(cluster, directory)))
    save_command = [Path(sys.executable).with_name("etcd-dr"), "--config", configuration, "snapshot", "save"]
    operations: dict[str, Callable[[], object]] = {
        "idle": lambda: time.sleep(3),
        "etcdctl snapshot save": lambda: run(
            [cluster.binaries.etcdctl, *flags, "snapshot", "save", directory / "stock.db"]
        ),
        "etcdctl endpoint hashkv": lambda: run([cluster.binaries.etcdctl, *flags, "endpoint", "hashkv"]),
        "etcd-dr snapshot save, no HashKV": lambda: run(
            save_command, ETCD_DR_CLUSTERS__BENCH__SNAPSHOT__HASH_LIVE_MEMBERS="false"
        ),
        "etcd-dr snapshot save": lambda: run(save_command),
    }
    results: dict[str, list[tuple[float, ...]]] = {name: [] for name in operations}
    cpu_per_put = 0.0
    with Writers(channels) as writers:
        for _ in range(rounds):
            for name, operation in operations.items():
                before = members_cpu(cluster)
                writers.reset()
                operation()
                while not all(writers.latencies_ms):  # An election blocks all writers.
                    time.sleep(0.01)
                *others, slowest = sorted(writers.latencies_ms, key=max)
                other_latencies = [latency for latencies in others for latency in latencies]
                count = sum(map(len, writers.latencies_ms))
                used = members_cpu(cluster) - before
                if name == "idle":
                    cpu_per_put = used / count
                summary = (
                    statistics.median(slowest),
                    statistics.median(other_latencies),
                    max(slowest),
                    max(other_latencies),
                )
                results[name].append((*summary, max(0.0, used - count * cpu_per_put)))
    print(
        "| operation | median put ms: slowest member | others | max put ms: slowest member | others | members' CPU s |"
    )
    print("| --- | ---: | ---: | ---: | ---: | ---: |")
    for name, rows in results.items():
        print(f"| {name} | {' | '.join(f'{statistics.median(column):.2f}' for column in zip(*rows, strict=True))} |")


def measure_operator(cluster: LocalCluster, directory: Path, *, seconds: float) -> None:
    """Measure the additional CPU time that the members use while the operator checks them every second."""
    cpu_samples = [members_cpu(cluster)]
    time.sleep(seconds)
    cpu_samples.append(members_cpu(cluster))
    (directory / "operator").mkdir()
    intervals = {"health": {"interval": "1s"}, "mass_deletion": {"interval": "1s"}}
    operator = OperatorUnderTest(directory / "operator", build_config(cluster, directory, **intervals))
    operator.wait_for(lambda: len(operator.of("health.checked")) > 1, "second health check")
    cpu_samples.append(members_cpu(cluster))
    time.sleep(seconds)
    cpu_samples.append(members_cpu(cluster))
    operator.stop()
    added_cpu = (cpu_samples[3] - cpu_samples[2]) - (cpu_samples[1] - cpu_samples[0])
    print(f"health check and key count: {max(0, added_cpu) / seconds * 1e3:.0f} ms of the members' CPU")


def build_config(cluster: LocalCluster, directory: Path, **cluster_settings: object) -> dict[str, Any]:
    (directory / "store").mkdir(exist_ok=True)
    etcd = etcd_section(cluster.endpoints, cluster.client_tls)
    connection = etcd.model_dump(mode="json", include={"endpoints", "cacert", "cert", "key"})
    return {
        "clusters": [{"name": "bench", "store": "here", "etcd": connection, **cluster_settings}],
        "stores": [{"name": "here", "directory": {"path": str(directory / "store")}}],
        "encryption": {"recipients": [recipient()]},
        "scratch_dir": str(directory),
        "operator": {"listen": "127.0.0.1:0"},
    }


def run(command: Sequence[str | Path], **environment: str) -> None:
    """Run a command in a new session. Linux divides CPU time by session, so this preserves the members' share."""
    environ = {**os.environ, "ETCDCTL_API": "3", **environment}
    subprocess.run(command, check=True, capture_output=True, env=environ, start_new_session=True)


def database_bytes(cluster: LocalCluster) -> int:
    return max((member.data_dir / "member" / "snap" / "db").stat().st_size for member in cluster.members)


def members_cpu(cluster: LocalCluster) -> float:
    return sum(cpu_seconds(member.pid or 0) for member in cluster.members)


def channel_to(cluster: LocalCluster, endpoint: str) -> grpc.Channel:
    tls = cluster.client_tls
    credentials = grpc.ssl_channel_credentials(tls.ca.read_bytes(), tls.key.read_bytes(), tls.certificate.read_bytes())
    return grpc.secure_channel(endpoint.removeprefix("https://"), credentials, [("grpc.max_send_message_length", -1)])


if __name__ == "__main__":
    main()
