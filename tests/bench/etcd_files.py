"""Generates the benchmark databases, and caches them in `.bench/` or `ETCD_DR_TEST_BENCH_DIR`.

- Keys resemble those of Kubernetes. Values are random by default, with a fixed seed.
- Transactions are encoded here, so that the data does not depend on the adapter under test.
- A file gets its final name only after it is complete.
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
class Dataset:
    """The contents of a benchmark database.

    `churned` compacts the database, and then rewrites a third of the keys and deletes a tenth. `make_value` takes a
    random generator and a size. By default, values are incompressible random bytes.
    """

    name: str
    key_count: int
    value_bytes: int
    churned: bool = False
    make_value: Callable[[random.Random, int], bytes] | None = None

    def key(self, number: int) -> bytes:
        return b"/registry/pods/namespace-%03d/pod-%08d" % (number % 200, number)

    def value(self, generator: random.Random, _number: int) -> bytes:
        if self.make_value is not None:
            return self.make_value(generator, self.value_bytes)
        return generator.randbytes(self.value_bytes)


LARGE_VALUES = Dataset("950k-1KB", 950_000, 1024)
SMALL_KEYS = Dataset("3M-100B", 3_000_000, 100)
CHURNED = Dataset("1M-churned", 1_000_000, 300, churned=True)
SMALLEST = Dataset("smallest", 200, 1024, churned=True)


def snapshot_file(dataset: Dataset, *, etcd: Path) -> Path:
    """Return a snapshot of the dataset. If it is not cached, create it with the binaries in the directory `etcd`."""
    target = BENCH_DIRECTORY / f"{dataset.name}-{etcd.name}.db"
    if target.exists():
        return target
    BENCH_DIRECTORY.mkdir(exist_ok=True)
    scratch = BENCH_DIRECTORY / f".staging-{target.name}"
    subprocess.run(["rm", "-rf", str(scratch)], check=True)
    scratch.mkdir()
    with running_etcd(etcd, scratch) as endpoint:
        with grpc.insecure_channel(endpoint, options=[("grpc.max_send_message_length", -1)]) as channel:
            fill(channel, dataset)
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


def synthetic_database(dataset: Dataset, *, etcd: Path, scattered: bool) -> Path:
    """Return a database whose pages are generated directly, which is much faster than writing through etcd.

    1. Copy a small database that etcd created.
    2. Append leaf pages with the dataset's keys. If the values are small, a tenth of the keys are events.
    3. Append the branch pages, one level at a time.
    4. Point the key bucket at the new root, and update both meta pages.
    """
    target = BENCH_DIRECTORY / f"{dataset.name}{'-scattered' * scattered}.db"
    if target.exists():
        return target
    base = bytearray(snapshot_file(SMALLEST, etcd=etcd).read_bytes()[:-32])
    generator = np.random.default_rng(1)
    record = bytes(8) + b"_" + bytes(8) + _field(1, b"/registry/leases/default/00000000") + b"\x10....\x18....\x20\x01"
    record = record + _field(5, bytes(dataset.value_bytes))
    first_page = len(base) // 4096
    random_bytes = dataset.value_bytes // 8
    records_per_page = 3670 // (16 + len(record))
    table = b"".join(
        struct.pack("<4I", 0, 16 * (records_per_page - n) + n * len(record), 17, len(record) - 17)
        for n in range(records_per_page)
    )
    page = (record * records_per_page).replace(b"leases", b"events", records_per_page // 10)
    page_template = np.frombuffer(
        (struct.pack("<QHHI", 0, LEAF, records_per_page, 0) + table + page).ljust(4096, b"\0"), np.uint8
    )
    leaves = (generator.permutation if scattered else np.arange)(dataset.key_count // records_per_page)
    with target.with_suffix(".part").open("wb") as file:
        file.write(base)
        for at in range(0, len(leaves), 1024):
            number = leaves[at : at + 1024, None, None] * records_per_page + np.arange(records_per_page)[:, None]
            pages = np.tile(page_template, (len(number), 1))
            revision = number + (1 << 21)
            pages.view("<u8")[:, 0] = first_page + at + np.arange(len(pages))
            records = pages[:, 16 + len(table) :][:, : records_per_page * len(record)].reshape(
                len(pages), records_per_page, -1
            )
            # Fill in the revision key, the object name, the create and mod revisions (as varints) and the value.
            records[..., :8] = revision.astype(">u8").view("u1")
            records[..., 44:52] = number // 10 ** np.arange(7, -1, -1) % 10 + ord("0")
            records[..., 53:57] = records[..., 58:62] = revision >> np.arange(0, 28, 7) & 0x7F | [128, 128, 128, 0]
            records[..., -random_bytes:] = generator.integers(256, size=(len(pages), records_per_page, random_bytes))
            file.write(pages.data)
        level = list(
            zip(range(1 << 21, 1 << 28, records_per_page), (first_page + np.argsort(leaves)).tolist(), strict=False)
        )
        while len(level) > 1:
            children = level
            level = []
            count = len(children) // 110 + 1
            for group in (
                children[n * len(children) // count : (n + 1) * len(children) // count] for n in range(count)
            ):
                level.append((group[0][0], file.tell() // 4096))
                table = b"".join(struct.pack("<IIQ", 16 * len(group) + n, 17, at) for n, (_, at) in enumerate(group))
                keys = b"".join(struct.pack(">Qcq", main, b"_", 0) for main, _ in group)
                file.write(
                    (struct.pack("<QHHI", level[-1][1], BRANCH, len(group), 0) + table + keys).ljust(4096, b"\0")
                )
        for meta in (16, 4096 + 16):  # bbolt meta.go: root bucket at 16, number of pages at 40, checksum at 56
            entry = base.index(b"key", 4096 * struct.unpack_from("<Q", base, meta + 16)[0])
            struct.pack_into("<Q", base, entry + 3, level[0][1])
            struct.pack_into("<Q", base, meta + 40, file.tell() // 4096)
            struct.pack_into("<Q", base, meta + 56, fnv1a(bytes(base[meta : meta + 56])))
        os.pwrite(file.fileno(), base, 0)
    return target.with_suffix(".part").rename(target)


@contextlib.contextmanager
def running_etcd(etcd: Path, scratch: Path) -> Iterator[str]:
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


def fill(channel: grpc.Channel, dataset: Dataset) -> None:
    """Write the dataset. The member must accept transactions of 20,000 operations and 32 MB."""
    generator = random.Random(f"etcd-dr {dataset.name}")
    grpc.channel_ready_future(channel).result(timeout=30)
    send = channel.unary_unary("/etcdserverpb.KV/Txn")
    compact = channel.unary_unary("/etcdserverpb.KV/Compact")

    def put(number: int) -> bytes:
        value = dataset.value(generator, number)
        return _field(2, _field(2, _field(1, dataset.key(number)) + _field(2, value)))

    def delete(number: int) -> bytes:
        return _field(2, _field(3, _field(1, dataset.key(number))))

    revision = 1 + _in_batches(send, put, range(dataset.key_count), operation_bytes=dataset.value_bytes + 64)
    if dataset.churned:
        _retry(lambda: compact(b"\x08" + _varint(max(1, revision - 100)) + b"\x10\x01", timeout=300))
        _in_batches(send, put, range(0, dataset.key_count, 3), operation_bytes=dataset.value_bytes + 64)
        _in_batches(send, delete, range(0, dataset.key_count, 10), operation_bytes=64)


def _in_batches(
    send: Callable[..., object], operation: Callable[[int], bytes], numbers: range, *, operation_bytes: int
) -> int:
    size = min(5000, 1_000_000 // operation_bytes)
    transactions = 0
    for start in range(0, len(numbers), size):
        request = b"".join(operation(number) for number in numbers[start : start + size])
        _retry(lambda request=request: send(request, timeout=120))  # type: ignore[misc] # mypy cannot infer the default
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
    for dataset in (LARGE_VALUES, SMALL_KEYS, CHURNED):
        started = time.perf_counter()
        path = snapshot_file(dataset, etcd=REPOSITORY / ".tools" / "etcd-3.5.30")
        print(path, path.stat().st_size, f"{time.perf_counter() - started:.0f} s")
