"""Measures `snapshot list` with and without a trusted signer, and the time to sign and verify one record.

The store is a directory with 1,000 snapshots, each with two verification results. The two commands alternate, and write
their output to a pipe. The script prints the median times of the entire processes, and the ratio of their CPU times.

Each manifest contains the digest of its predecessor, so only the newest signature needs to be verified. The measured
ratio was 1.03. Signing took 0.06 ms, and verification took 0.17 ms.

    PYTHONPATH=tests:. .venv/bin/python tests/bench/bench_signatures.py [--calls 15] [--smallest]
"""

from __future__ import annotations

import argparse
import os
import statistics
import subprocess
import sys
import tempfile
import time
from datetime import UTC, datetime, timedelta
from pathlib import Path

from bench.processor_time import cpu_ratio
from etcd_dr.domain.layout import ClusterLayout
from etcd_dr.domain.records import canonical_json
from etcd_dr.domain.signatures import SignedRecord
from etcd_dr.domain.snapshots.verification import VerificationName
from etcd_dr.workflows.archive import Archive, read_unreferenced_snapshots
from etcd_dr.workflows.snapshots.commit import put_manifest
from fakes.catalog import snapshot
from fakes.context import fake_context
from fakes.object_store import FakeObjectStore
from fakes.signers import SigningUser

SNAPSHOTS = 1000
SIGNATURES = 500
LAYOUT = ClusterLayout("", "prod")
PROGRAM = str(Path(sys.executable).parent / "etcd-dr")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--calls", type=int, default=15)
    parser.add_argument("--smallest", action="store_true", help="run once with two snapshots as a smoke test")
    options = parser.parse_args()
    snapshots = 2 if options.smallest else SNAPSHOTS
    calls = 1 if options.smallest else options.calls
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        owner = SigningUser(directory, "owner")
        fill_store(directory / "store", owner, snapshots)
        without_signer, with_signer = (list_command(directory, signers) for signers in ([], [owner.public_key_line]))
        pairs = [(time_command(without_signer), time_command(with_signer)) for _ in range(calls)]
        for label, timings in zip(
            (f"snapshot list ({snapshots})", "with a trusted signer"), zip(*pairs, strict=True), strict=True
        ):
            wall_ms, cpu_ms = (statistics.median(column) * 1000 for column in zip(*timings, strict=True))
            print(f"| {label} | {wall_ms:.0f} ms | {cpu_ms:.0f} ms of CPU |")
        print(f"Ratio: {cpu_ratio((cpu for _, (_, cpu) in pairs), (cpu for (_, cpu), _ in pairs)):.2f}")
        signing, verifying = time_signature(owner, 1 if options.smallest else SIGNATURES)
        print(f"| sign one record | {signing * 1000:.3f} ms |")
        print(f"| verify one record | {verifying * 1000:.3f} ms |")


def fill_store(directory: Path, owner: SigningUser, count: int) -> None:
    """Store `count` signed snapshots at hourly intervals, ending an hour ago."""
    store = FakeObjectStore()
    now = datetime.now(UTC).replace(microsecond=0)
    store.signatures = owner.signatures(trusting=[owner])
    for number in range(count, 0, -1):
        entry = snapshot(now - number * timedelta(hours=1), stored=b"x" * 100)
        verifications = {
            str(VerificationName(verification.level, verification.at, entry.id.token)): verification
            for verification in entry.verifications
        }
        manifest = entry.manifest.replace(
            verifications_at_commit={
                name: verification.model_dump(mode="json") for name, verification in verifications.items()
            },
            previous=read_unreferenced_snapshots(Archive(store, LAYOUT, fake_context())),
        )
        store.add_object(LAYOUT.data(entry.id), b"x" * 100)
        for name, verification in verifications.items():
            key = f"{LAYOUT.verifications(entry.id)}{name}"
            store.add_object(
                key, store.signatures.sign(canonical_json(verification), record_path=LAYOUT.signing_path(key))
            )
        put_manifest(Archive(store, LAYOUT, fake_context()), manifest)
    for key in store.keys:
        path = directory / key
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(store.body(key))


def list_command(directory: Path, signers: list[str]) -> list[str]:
    """Write a configuration that trusts these signers, and return a `snapshot list` command that uses it."""
    file = directory / f"{len(signers)}.yaml"
    lines = [
        f"stores: [{{name: s, directory: {{path: {directory}/store}}}}]",
        "clusters: [{name: prod, store: s, etcd: {endpoints: 'http://127.0.0.1:2379'}}]",
        *(f"trust: {{signers: ['{signer}']}}" for signer in signers),
    ]
    file.write_text("\n".join(lines))
    return [PROGRAM, "snapshot", "list", "--config", str(file)]


def time_command(command: list[str]) -> tuple[float, float]:
    """Return the wall-clock and CPU seconds of one run."""
    started = time.perf_counter()
    child = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE)
    assert child.stdout is not None
    child.stdout.read()
    _, status, usage = os.wait4(child.pid, 0)
    child.returncode = os.waitstatus_to_exitcode(status)
    if child.returncode != 0:
        raise SystemExit(f"{' '.join(command)} failed with status {child.returncode}")
    return time.perf_counter() - started, usage.ru_utime + usage.ru_stime


def time_signature(owner: SigningUser, times: int) -> tuple[float, float]:
    """Return the median seconds to sign a manifest and to verify its signature."""
    signatures = owner.signatures(trusting=[owner])
    record = canonical_json(snapshot("2026-08-20").manifest)
    signatures.sign(record, record_path="prod/any")
    signing = []
    verifying = []
    for _ in range(times):
        started = time.perf_counter()
        signed = signatures.sign(record, record_path="prod/any")
        signed_at = time.perf_counter()
        assert signatures.verify(SignedRecord.of(signed), record_path="prod/any").is_acceptable
        signing.append(signed_at - started)
        verifying.append(time.perf_counter() - signed_at)
    return statistics.median(signing), statistics.median(verifying)


if __name__ == "__main__":
    main()
