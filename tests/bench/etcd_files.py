"""Make the database files of the benchmarks with a real etcd or page by page, once, under `.bench/` or `ETCD_DR_TEST_BENCH_DIR`.

- The keys look like Kubernetes', the values are random where a shape does not say otherwise, the seed is fixed.
- Transactions are sent as hand-encoded protobuf: the benchmark must not depend on the adapter it may one day measure.
- A file appears under its name only when it is whole; a second call returns the path at once.
"""

from __future__ import annotations

import contextlib
import os
import random
import struct
import subprocess
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

import grpc
import numpy as np

from etcd_dr.adapters.programs import free_ports, start_child
from fakes.bolt_file import BRANCH, LEAF, fnv1a

REPOSITORY = Path(__file__).resolve().parents[2]
BENCH_DIRECTORY = Path(os.environ.get("ETCD_DR_TEST_BENCH_DIR") or REPOSITORY / ".bench").absolute()


@dataclass(frozen=True, slots=True)
class Shape:
    """What a file holds. `churned` rewrites a third of the keys and deletes a tenth, with a compaction between.

    `make_value` makes a value from a random source and its size; None: random bytes, which no codec compresses.
    """

    name: str
    key_count: int
    value_bytes: int
    churned: bool = False
    make_value: Callable[[random.Random, int], bytes] | None = None

    def key(self, number: int) -> bytes:
        return b"/registry/pods/namespace-%03d/pod-%08d" % (number % 200, number)

    def value(self, randomness: random.Random, _number: int) -> bytes:
        if self.make_value is not None:
            return self.make_value(randomness, self.value_bytes)
        return randomness.randbytes(self.value_bytes)


LARGE_VALUES = Shape("950k-1KB", 950_000, 1024)
SMALL_KEYS = Shape("3M-100B", 3_000_000, 100)
CHURNED = Shape("1M-churned", 1_000_000, 300, churned=True)
SMALLEST = Shape("smallest", 200, 1024, churned=True)


def snapshot_file(shape: Shape, *, etcd: Path) -> Path:
    """Return a snapshot of this shape taken from the etcd in directory `etcd`, making it first where needed."""
    target = BENCH_DIRECTORY / f"{shape.name}-{etcd.name}.db"
    if target.exists():
        return target
    BENCH_DIRECTORY.mkdir(exist_ok=True)
    scratch = BENCH_DIRECTORY / f".making-{target.name}"
    subprocess.run(["rm", "-rf", str(scratch)], check=True)
    scratch.mkdir()
    with _running_etcd(etcd, scratch) as endpoint:
        with grpc.insecure_channel(endpoint, options=[("grpc.max_send_message_length", -1)]) as channel:
            fill(channel, shape)
        partial = scratch / "snapshot"
        subprocess.run(
            [etcd / "etcdctl", f"--endpoints={endpoint}", "--command-timeout=600s", "snapshot", "save", partial],
            check=True,
            capture_output=True,
            env={"ETCDCTL_API": "3"},
        )
        partial.rename(target)
    subprocess.run(["rm", "-rf", str(scratch)], check=True)
    return target


def written_file(shape: Shape, *, etcd: Path, scattered: bool) -> Path:
    """Return a small database of etcd's own whose keys are replaced, page by page, with this many; of small ones a tenth are events."""
    target = BENCH_DIRECTORY / f"{shape.name}{'-scattered' * scattered}.db"
    if target.exists():
        return target
    old, randomness = bytearray(snapshot_file(SMALLEST, etcd=etcd).read_bytes()[:-32]), np.random.default_rng(1)
    one = bytes(8) + b"_" + bytes(8) + _field(1, b"/registry/leases/default/00000000") + b"\x10....\x18....\x20\x01"
    one, first, noise = one + _field(5, bytes(shape.value_bytes)), len(old) // 4096, shape.value_bytes // 8
    each = 3670 // (16 + len(one))
    table = b"".join(struct.pack("<4I", 0, 16 * (each - n) + n * len(one), 17, len(one) - 17) for n in range(each))
    page = (one * each).replace(b"leases", b"events", each // 10)
    empty = np.frombuffer((struct.pack("<QHHI", 0, LEAF, each, 0) + table + page).ljust(4096, b"\0"), np.uint8)
    leaves = (randomness.permutation if scattered else np.arange)(shape.key_count // each)
    with target.with_suffix(".part").open("wb") as file:
        file.write(old)
        for at in range(0, len(leaves), 1024):
            number = leaves[at : at + 1024, None, None] * each + np.arange(each)[:, None]
            pages, revision = np.tile(empty, (len(number), 1)), number + (1 << 21)
            pages.view("<u8")[:, 0] = first + at + np.arange(len(pages))
            records = pages[:, 16 + len(table) :][:, : each * len(one)].reshape(len(pages), each, -1)
            records[..., :8] = revision.astype(">u8").view("u1")  # then the name; create and mod revision as varints
            records[..., 44:52] = number // 10 ** np.arange(7, -1, -1) % 10 + ord("0")
            records[..., 53:57] = records[..., 58:62] = revision >> np.arange(0, 28, 7) & 0x7F | [128, 128, 128, 0]
            records[..., -noise:] = randomness.integers(256, size=(len(pages), each, noise))
            file.write(pages.data)
        level = list(zip(range(1 << 21, 1 << 28, each), (first + np.argsort(leaves)).tolist(), strict=False))
        while len(level) > 1:
            below, level, count = level, [], len(level) // 110 + 1
            for group in (below[n * len(below) // count : (n + 1) * len(below) // count] for n in range(count)):
                level.append((group[0][0], file.tell() // 4096))
                table = b"".join(struct.pack("<IIQ", 16 * len(group) + n, 17, at) for n, (_, at) in enumerate(group))
                keys = b"".join(struct.pack(">Qcq", main, b"_", 0) for main, _ in group)
                file.write(
                    (struct.pack("<QHHI", level[-1][1], BRANCH, len(group), 0) + table + keys).ljust(4096, b"\0")
                )
        for meta in (16, 4096 + 16):  # bbolt meta.go: root bucket at 16, number of pages at 40, checksum at 56
            entry = old.index(b"key", 4096 * struct.unpack_from("<Q", old, meta + 16)[0])
            struct.pack_into("<Q", old, entry + 3, level[0][1])
            struct.pack_into("<Q", old, meta + 40, file.tell() // 4096)
            struct.pack_into("<Q", old, meta + 56, fnv1a(bytes(old[meta : meta + 56])))
        os.pwrite(file.fileno(), old, 0)
    return target.with_suffix(".part").rename(target)


@contextlib.contextmanager
def _running_etcd(etcd: Path, scratch: Path) -> Iterator[str]:
    client, peer = free_ports(2)
    process = start_child(
        [
            etcd / "etcd",
            "--name=bench",
            f"--data-dir={scratch / 'data'}",
            f"--listen-client-urls=http://127.0.0.1:{client}",
            f"--advertise-client-urls=http://127.0.0.1:{client}",
            f"--listen-peer-urls=http://127.0.0.1:{peer}",
            f"--initial-advertise-peer-urls=http://127.0.0.1:{peer}",
            f"--initial-cluster=bench=http://127.0.0.1:{peer}",
            "--max-txn-ops=20000",
            "--max-request-bytes=33554432",
            "--quota-backend-bytes=17179869184",
            "--snapshot-count=1000",
            "--unsafe-no-fsync",
        ],
        log=scratch / "log",
    )
    try:
        yield f"127.0.0.1:{client}"
    finally:
        process.terminate()
        process.wait(timeout=60)


def fill(channel: grpc.Channel, shape: Shape) -> None:
    """Write what the shape says, through one member that takes transactions of 20,000 operations and 32 MB."""
    randomness = random.Random(f"etcd-dr {shape.name}")
    grpc.channel_ready_future(channel).result(timeout=30)
    send = channel.unary_unary("/etcdserverpb.KV/Txn")
    compact = channel.unary_unary("/etcdserverpb.KV/Compact")

    def put(number: int) -> bytes:
        value = shape.value(randomness, number)
        return _field(2, _field(2, _field(1, shape.key(number)) + _field(2, value)))

    def delete(number: int) -> bytes:
        return _field(2, _field(3, _field(1, shape.key(number))))

    revision = 1 + _in_batches(send, put, range(shape.key_count), operation_bytes=shape.value_bytes + 64)
    if shape.churned:
        _retry(lambda: compact(b"\x08" + _varint(max(1, revision - 100)) + b"\x10\x01", timeout=300))
        _in_batches(send, put, range(0, shape.key_count, 3), operation_bytes=shape.value_bytes + 64)
        _in_batches(send, delete, range(0, shape.key_count, 10), operation_bytes=64)


def _in_batches(
    send: Callable[..., object], operation: Callable[[int], bytes], numbers: range, *, operation_bytes: int
) -> int:
    size = min(5000, 1_000_000 // operation_bytes)
    transactions = 0
    for start in range(0, len(numbers), size):
        request = b"".join(operation(number) for number in numbers[start : start + size])
        _retry(lambda request=request: send(request, timeout=120))  # type: ignore[misc] # bound at once
        transactions += 1
    return transactions


def _retry(call: Callable[[], object]) -> None:
    for _ in range(5):
        try:
            call()
        except grpc.RpcError:
            time.sleep(1)
        else:
            return
    call()


def _field(number: int, payload: bytes) -> bytes:
    return bytes([number << 3 | 2]) + _varint(len(payload)) + payload


def _varint(value: int) -> bytes:
    out = bytearray()
    while value >= 0x80:
        out.append(value & 0x7F | 0x80)
        value >>= 7
    out.append(value)
    return bytes(out)


if __name__ == "__main__":
    for shape in (LARGE_VALUES, SMALL_KEYS, CHURNED):
        started = time.perf_counter()
        path = snapshot_file(shape, etcd=REPOSITORY / ".tools" / "etcd-3.5.30")
        print(path, path.stat().st_size, f"{time.perf_counter() - started:.0f} s")
