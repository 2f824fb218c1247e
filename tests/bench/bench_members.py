"""What a snapshot, HashKV and the operator's questions cost the members: how long a write waits, and their processor time.

Three members with mutual TLS on this machine, and a client that writes through each of them, one small put after the other. In each round
the same happens in turn: nothing, the stock tool's snapshot, HashKV of one member alone, our snapshot without HashKV, and as by default,
which asks the two followers for it: the first one while the stream runs, which takes the same processors here, the other one after that.

*Most*: through the member that held up a write longest; *others*: through the two others. The work of the writes themselves is not in the
processor time.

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
from bench.etcd_files import SMALLEST, Shape, fill
from bench.kubernetes_values import pod_value
from etcd_dr.domain.protobuf import encode_field
from fakes.etcd_section import etcd_section
from real.operator_process import OperatorUnderTest
from real.peers.local_cluster import ClusterSettings, LocalCluster, preferred_etcd_binaries

PODS = Shape("pods", 72_000, 1024, make_value=pod_value)
PUT = encode_field(1, b"/registry/leases/bench") + encode_field(2, b"x" * 500)
FLAGS = ("--max-txn-ops=20000", "--max-request-bytes=33554432", "--quota-backend-bytes=8589934592")


class Writers:
    """One client for each member; `waits` are the milliseconds of each put since the last `begin`."""

    def __init__(self, channels: Sequence[grpc.Channel]) -> None:
        self.waits: list[list[float]] = [[] for _ in channels]
        self._ended = threading.Event()
        self._threads = [
            threading.Thread(target=self._write, args=(number, channel.unary_unary("/etcdserverpb.KV/Put")))
            for number, channel in enumerate(channels)
        ]

    def __enter__(self) -> Writers:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *failure: object) -> None:
        self._ended.set()
        for thread in self._threads:
            thread.join()

    def begin(self) -> None:
        self.waits = [[] for _ in self.waits]

    def _write(self, number: int, put: Any) -> None:
        while not self._ended.wait(0.005):
            begun = time.perf_counter()
            with contextlib.suppress(grpc.RpcError):  # it waited in vain, and that is what counts
                put(PUT, timeout=60)
            self.waits[number].append((time.perf_counter() - begun) * 1e3)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--keys", type=int, default=PODS.key_count)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--smallest", action="store_true", help="one round of few keys, to see that all of it runs")
    asked = parser.parse_args()
    shape, rounds, seconds = replace(PODS, key_count=asked.keys), asked.rounds, 60.0
    if asked.smallest:
        shape, rounds, seconds = SMALLEST, 1, 3.0
    binaries = preferred_etcd_binaries(os.environ)
    with (
        tempfile.TemporaryDirectory() as place,
        LocalCluster(Path(place) / "etcd", binaries=binaries, settings=ClusterSettings(flags=FLAGS)) as cluster,
    ):
        channels = [channel_to(cluster, endpoint) for endpoint in cluster.endpoints]
        fill(channels[0], shape)
        print(f"{shape.key_count} keys, {database_bytes(cluster) / 1e6:.0f} MB")
        measure_snapshots(cluster, channels, Path(place), rounds=rounds)
        measure_operator(cluster, Path(place), seconds=seconds)


def measure_snapshots(cluster: LocalCluster, channels: Sequence[grpc.Channel], place: Path, *, rounds: int) -> None:
    tls = cluster.client_tls
    flags = [
        f"--endpoints={cluster.endpoints[0]}",
        f"--cacert={tls.ca}",
        f"--cert={tls.certificate}",
        f"--key={tls.key}",
    ]
    configuration = place / "etcd-dr.yaml"
    configuration.write_text(yaml.safe_dump(settings(cluster, place)))
    ours = [Path(sys.executable).with_name("etcd-dr"), "--config", configuration, "snapshot", "save"]
    situations: dict[str, Callable[[], object]] = {
        "nothing": lambda: time.sleep(3),
        "etcdctl snapshot save": lambda: run(
            [cluster.binaries.etcdctl, *flags, "snapshot", "save", place / "stock.db"]
        ),
        "etcdctl endpoint hashkv": lambda: run([cluster.binaries.etcdctl, *flags, "endpoint", "hashkv"]),
        "etcd-dr snapshot save, no HashKV": lambda: run(
            ours, ETCD_DR_CLUSTERS__BENCH__SNAPSHOT__HASH_LIVE_MEMBERS="false"
        ),
        "etcd-dr snapshot save": lambda: run(ours),
    }
    found: dict[str, list[tuple[float, ...]]] = {name: [] for name in situations}
    cpu_of_a_put = 0.0
    with Writers(channels) as writers:
        for _ in range(rounds):
            for name, happens in situations.items():
                before = members_cpu(cluster)
                writers.begin()
                happens()
                while not all(writers.waits):  # an election holds all of them up
                    time.sleep(0.01)
                *others, most = sorted(writers.waits, key=max)
                rest = [wait for waits in others for wait in waits]
                count, used = sum(map(len, writers.waits)), members_cpu(cluster) - before
                if name == "nothing":
                    cpu_of_a_put = used / count
                waited = statistics.median(most), statistics.median(rest), max(most), max(rest)
                found[name].append((*waited, max(0.0, used - count * cpu_of_a_put)))
    print("| while | median put ms: most | others | longest: most | others | members' CPU s |")
    print("| --- | ---: | ---: | ---: | ---: | ---: |")
    for name, rows in found.items():
        print(f"| {name} | {' | '.join(f'{statistics.median(column):.2f}' for column in zip(*rows, strict=True))} |")


def measure_operator(cluster: LocalCluster, place: Path, *, seconds: float) -> None:
    """Let an operator ask every second, and see what that adds to the members' work."""
    used = [members_cpu(cluster)]
    time.sleep(seconds)
    used.append(members_cpu(cluster))
    (place / "operator").mkdir()
    often = {"health": {"interval": "1s"}, "tripwire": {"interval": "1s"}}
    operator = OperatorUnderTest(place / "operator", settings(cluster, place, **often))
    operator.wait_for(lambda: len(operator.of("health.checked")) > 1, "round")
    used.append(members_cpu(cluster))
    time.sleep(seconds)
    used.append(members_cpu(cluster))
    operator.stop()
    more = (used[3] - used[2]) - (used[1] - used[0])
    print(f"a health round and a count of the keys: {max(0, more) / seconds * 1e3:.0f} ms of the members' CPU")


def settings(cluster: LocalCluster, place: Path, **more: object) -> dict[str, Any]:
    (place / "store").mkdir(exist_ok=True)
    etcd = etcd_section(cluster.endpoints, cluster.client_tls)
    reached = etcd.model_dump(mode="json", include={"endpoints", "cacert", "cert", "key"})
    return {
        "clusters": [{"name": "bench", "store": "here", "etcd": reached, **more}],
        "stores": [{"name": "here", "directory": {"path": str(place / "store")}}],
        "encryption": {"recipients": [recipient()]},
        "scratch_dir": str(place),
        "operator": {"listen": "127.0.0.1:0"},
    }


def run(command: Sequence[str | Path], **environment: str) -> None:
    """Run it in a session of its own: Linux shares processors out by session, and it must not take those of the members."""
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
