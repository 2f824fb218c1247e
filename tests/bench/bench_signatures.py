"""(h) What it costs that records are signed: a long `snapshot list` with and without trusted signers, and one signature.

The list is of 1,000 snapshots in a directory, each with two proofs, of which every manifest names the one before. Both calls read the
same store in turns, as whole processes, output to a pipe. Medians, and the ratio of their processor times.

Seen: 1.03 times as long with a trusted signer, 0.06 ms to sign, 0.17 ms to check. Only the newest manifest's signature is checked, because
each signed one vouches for the one before it. Targets: 1.1 times, and 5 ms.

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
from fakes.signers import Person

SNAPSHOTS, SIGNATURES = 1000, 500
LAYOUT = ClusterLayout("", "prod")
PROGRAM = str(Path(sys.executable).parent / "etcd-dr")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--calls", type=int, default=15)
    parser.add_argument(
        "--smallest", action="store_true", help="one call over two snapshots, to see that all of it runs"
    )
    said = parser.parse_args()
    snapshots, calls = (2, 1) if said.smallest else (SNAPSHOTS, said.calls)
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        owner = Person(directory, "owner")
        fill(directory / "store", owner, snapshots)
        plain, judged = (configured(directory, signers) for signers in ([], [owner.line]))
        pairs = [(seconds(plain), seconds(judged)) for _ in range(calls)]
        for what, timed in zip(
            (f"snapshot list ({snapshots})", "the same, trusting a signer"), zip(*pairs, strict=True), strict=True
        ):
            wall, processor = (statistics.median(each) * 1000 for each in zip(*timed, strict=True))
            print(f"| {what} | {wall:.0f} ms | {processor:.0f} ms of CPU |")
        print(f"Ratio: {cpu_ratio((cpu for _, (_, cpu) in pairs), (cpu for (_, cpu), _ in pairs)):.2f}; target 1.1.")
        signing, checking = one_signature(owner, 1 if said.smallest else SIGNATURES)
        print(f"| one signature | {signing * 1000:.3f} ms |")
        print(f"| its check | {checking * 1000:.3f} ms |")


def fill(directory: Path, owner: Person, count: int) -> None:
    """Store as many signed snapshots, an hour apart, the last one now."""
    store, now = FakeObjectStore(), datetime.now(UTC).replace(microsecond=0)
    store.signatures = owner.signatures(trusting=[owner])
    for number in range(count, 0, -1):
        made = snapshot(now - number * timedelta(hours=1), stored=b"x" * 100)
        names = {str(VerificationName(each.level, each.at, made.id.token)): each for each in made.verifications}
        manifest = made.manifest.replace(
            proofs_at_commit={name: each.model_dump(mode="json") for name, each in names.items()},
            previous=read_unreferenced_snapshots(Archive(store, LAYOUT, fake_context())),
        )
        store.plant(LAYOUT.data(made.id), b"x" * 100)
        for name, each in names.items():
            key = f"{LAYOUT.verifications(made.id)}{name}"
            store.plant(key, store.signatures.sign(canonical_json(each), record_path=LAYOUT.signing_path(key)))
        put_manifest(Archive(store, LAYOUT, fake_context()), manifest)
    for key in store.keys:
        path = directory / key
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(store.body(key))


def configured(directory: Path, signers: list[str]) -> list[str]:
    """Return the list as somebody calls it who has a configuration, and trusts these."""
    file = directory / f"{len(signers)}.yaml"
    lines = [
        f"stores: [{{name: s, directory: {{path: {directory}/store}}}}]",
        "clusters: [{name: prod, store: s, etcd: {endpoints: 'http://127.0.0.1:2379'}}]",
        *(f"trust: {{signers: ['{each}']}}" for each in signers),
    ]
    file.write_text("\n".join(lines))
    return [PROGRAM, "snapshot", "list", "--config", str(file)]


def seconds(command: list[str]) -> tuple[float, float]:
    """Return wall and processor seconds of one call."""
    begun = time.perf_counter()
    child = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE)
    assert child.stdout is not None
    child.stdout.read()
    _, status, usage = os.wait4(child.pid, 0)
    child.returncode = os.waitstatus_to_exitcode(status)
    if child.returncode != 0:
        raise SystemExit(f"{' '.join(command)} ended with {child.returncode}")
    return time.perf_counter() - begun, usage.ru_utime + usage.ru_stime


def one_signature(owner: Person, times: int) -> tuple[float, float]:
    """Return the median seconds of signing a manifest, and of checking it."""
    signatures, record = owner.signatures(trusting=[owner]), canonical_json(snapshot("2026-08-20").manifest)
    signatures.sign(record, record_path="prod/any")
    signing, checking = [], []
    for _ in range(times):
        begun = time.perf_counter()
        signed = signatures.sign(record, record_path="prod/any")
        between = time.perf_counter()
        assert signatures.verify(SignedRecord.of(signed), record_path="prod/any").is_acceptable
        signing.append(between - begun)
        checking.append(time.perf_counter() - between)
    return statistics.median(signing), statistics.median(checking)


if __name__ == "__main__":
    main()
