"""Compares a snapshot through the Talos machine API with a raw read of the same stream.

A simulated node in a separate process sends 1 KiB messages over mutual TLS with Ed25519. The script measures:

- baseline: reads the stream with grpclib's stub and discards it.
- stream: reads the stream with etcd-dr's adapter and computes its SHA-256 checksum.
- save: runs `snapshot save` to a directory, including compression, encryption and verification. Only its `receiving`
  phase is compared with the baseline.

The measured throughput was 1.2 times the baseline for the stream, and 1.06 times for `receiving`. The node, the reader
and compression need more than two CPUs, so single rounds vary between 0.5 and 1.8 on a busy machine.

    PYTHONPATH=tests:. .venv/bin/python tests/bench/bench_talos.py [--file SNAPSHOT] [--megabytes 300] [--rounds 3]
        [--smallest]
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import hashlib
import json
import resource
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pyrage
from grpclib.client import Channel

from bench.etcd_files import REPOSITORY
from etcd_dr.adapters.context import SystemClock
from etcd_dr.adapters.talos.members import TalosNodes
from etcd_dr.adapters.talos.proto import machine_grpc, machine_pb2
from etcd_dr.adapters.talos.talosconfig import create_tls_context, read_talosconfig
from etcd_dr.config.connections import TalosSection
from fakes.etcd_database import EtcdDatabase
from real.peers.talos.pki import Authority
from real.peers.talos.talosconfig import write_talosconfig


def main() -> None:
    options = _parse_options()
    with tempfile.TemporaryDirectory(prefix="bench-talos-") as scratch:
        directory = Path(scratch)
        if options.smallest:
            options.file = directory / "tiny"
            options.rounds = 1
            options.file.write_bytes(EtcdDatabase.with_keys(200).to_bytes())
        size = _make_file(directory / "file", options.file, megabytes=options.megabytes)
        with _start_node(directory) as config:
            methods: dict[str, Callable[[], float]] = {
                "baseline": lambda: _measure_baseline(config),
                "stream": lambda: _measure_stream(config),
            }
            if options.file is not None:
                methods["save: receiving"] = lambda: _measure_save(config, directory)
            seconds: dict[str, list[float]] = {name: [] for name in methods}
            cpu: dict[str, list[float]] = {name: [] for name in methods}
            for _ in range(options.rounds):
                for name, run in methods.items():
                    cpu_before = _cpu_seconds()
                    seconds[name].append(run())
                    cpu[name].append(_cpu_seconds() - cpu_before)
    baseline = statistics.median(seconds["baseline"])
    print(f"{size / 1e6:.0f} MB in 1 KiB messages; rounds: {options.rounds}")
    for name, durations in seconds.items():
        median = statistics.median(durations)
        throughput = f"{name:16} {size / median / 1e6:6.1f} MB/s   {baseline / median:.2f} of baseline"
        # CPU time excludes the node. On a busy machine, it is more reliable than wall-clock time.
        scope = " for the entire command" if name.startswith("save") else ""
        print(f"  {throughput}   {statistics.median(cpu[name]):.2f} s of CPU{scope}")


def _cpu_seconds() -> float:
    """Return the CPU time of this process and of its finished child processes."""
    children = resource.getrusage(resource.RUSAGE_CHILDREN)
    return time.process_time() + children.ru_utime + children.ru_stime


def _make_file(target: Path, source: Path | None, *, megabytes: int) -> int:
    if source is not None:
        body = source.read_bytes()
        target.write_bytes(body[: len(body) - len(body) % 512])  # Drop the checksum, which the node appends.
    else:
        with target.open("wb") as file:
            for number in range(megabytes):
                file.write(hashlib.sha256(b"%d" % number).digest() * 32 * 1024)
    return target.stat().st_size


@contextlib.contextmanager
def _start_node(directory: Path) -> Iterator[Path]:
    authority = Authority.generate()
    server = authority.issue("node", addresses=["127.0.0.1"])
    (directory / "server.pem").write_bytes(server.certificate + server.key)
    (directory / "ca.pem").write_bytes(authority.certificate)
    process = subprocess.Popen(
        [sys.executable, "-m", "bench.talos_server", directory],
        stdout=subprocess.PIPE,
        text=True,
        cwd=REPOSITORY / "tests",
    )
    try:
        assert process.stdout is not None
        address = f"127.0.0.1:{int(process.stdout.readline())}"
        yield write_talosconfig(
            directory / "talosconfig",
            context="bench",
            ca=authority.certificate,
            pair=authority.issue("", organizations=["os:etcd:backup"]),
            endpoints=[address],
            nodes=[address],
        )
    finally:
        process.terminate()
        process.wait()


def _measure_baseline(config: Path) -> float:
    context = read_talosconfig(config)
    host, port = context.nodes[0].split(":")

    async def read() -> float:
        channel = Channel(host, int(port), ssl=create_tls_context(context))
        started = time.perf_counter()
        async with machine_grpc.MachineServiceStub(channel).EtcdSnapshot.open() as stream:
            await stream.send_message(machine_pb2.EtcdSnapshotRequest(), end=True)
            async for message in stream:
                len(message.bytes)
        seconds = time.perf_counter() - started
        channel.close()
        return seconds

    return asyncio.run(read())


def _measure_stream(config: Path) -> float:
    nodes = TalosNodes(TalosSection(config_file=config), clock=SystemClock())
    digest = hashlib.sha256()
    started = time.perf_counter()
    with contextlib.closing(nodes.open(nodes.nodes()[0])) as node:
        with node.snapshot(stall_deadline=30, total_deadline=600) as stream:
            for chunk in stream:
                digest.update(chunk.blob)
        return time.perf_counter() - started


def _measure_save(config: Path, directory: Path) -> float:
    """Return the seconds of the phase in which the stream is received, hashed and written."""
    with tempfile.TemporaryDirectory(dir=directory) as store:
        command = [Path(sys.executable).with_name("etcd-dr"), "snapshot", "save", "-q", "-o", "json"]
        key = pyrage.x25519.Identity.generate().to_public()
        flags = ["--talosconfig", config, "--store", store, "--recipient", str(key)]
        result = subprocess.run([*command, *flags], capture_output=True, text=True, check=True)
    [seconds] = [phase["seconds"] for phase in json.loads(result.stdout)["phases"] if phase["name"] == "receiving"]
    return float(seconds)


def _parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--file", type=Path, help="serve this etcd snapshot, and also measure `snapshot save`")
    parser.add_argument("--megabytes", type=int, default=300)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--smallest", action="store_true", help="run one round with a tiny file as a smoke test")
    return parser.parse_args()


if __name__ == "__main__":
    main()
