"""Checks that the codec is compatible with the `age` and `zstd` programs in both directions."""

from __future__ import annotations

import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

from etcd_dr.adapters.codec.age import read_identity_files, read_recipients_files
from etcd_dr.adapters.codec.envelope import EnvelopeDecoder, EnvelopeEncoder
from etcd_dr.domain.snapshots.manifest import StageFacts
from etcd_dr.errors import SnapshotDamaged
from fakes.etcd_database import EtcdDatabase

pytestmark = pytest.mark.suite("integration")

PLAIN = EtcdDatabase.with_keys(2000).to_bytes()
Run = Callable[..., bytes]


@pytest.fixture
def run(stock_program: Callable[[str], Path]) -> Run:
    def run_program(name: str, *arguments: str | Path, stdin: bytes = b"") -> bytes:
        return subprocess.run([stock_program(name), *arguments], input=stdin, check=True, capture_output=True).stdout

    return run_program


def encode(encoder: EnvelopeEncoder) -> bytes:
    out = bytearray()
    encoder.encode(iter([PLAIN[:100_000], PLAIN[100_000:]]), out.extend)
    return bytes(out)


def decode(body: bytes, *stages: str, key: Path | None = None) -> bytes:
    out = bytearray()
    facts = tuple(StageFacts(name=name) for name in stages)
    decoder = EnvelopeDecoder(read_identity_files([key] if key else []))
    decoder.decode(iter([body]), out.extend, stages=facts, subject="a file", limit_bytes=1 << 30)
    return bytes(out)


@pytest.mark.parametrize(("kind", "threads"), [("age", 0), ("age", 2), ("ed25519", 0), ("rsa", 0)])
def test_codec_and_age_read_each_others_files_and_reject_truncation(
    run: Run, tmp_path: Path, kind: str, threads: int
) -> None:
    """talos-backup and many scripts write such files. An SSH key also works as an age key."""
    key = tmp_path / "key"
    public = tmp_path / "key.pub"
    if kind == "age":
        run("age-keygen", "--output", key)
        public.write_bytes(run("age-keygen", "-y", key))
    else:
        run("ssh-keygen", "-q", "-t", kind, "-b", "2048", "-N", "", "-C", "ops@example", "-f", key)

    encrypted = encode(EnvelopeEncoder(threads=threads, recipients=read_recipients_files([public])))
    compressed = run("zstd", "-9", "-T2", stdin=PLAIN)

    assert run("zstd", "-d", stdin=run("age", "-d", "-i", key, stdin=encrypted)) == PLAIN
    for body in (
        encrypted,
        run("age", "-R", public, stdin=compressed),
        run("age", "--armor", "-R", public, stdin=compressed),
    ):
        assert decode(body, "zstd", "age", key=key) == PLAIN
    with pytest.raises(subprocess.CalledProcessError):
        run("age", "-d", "-i", key, stdin=encrypted[:-40])
    with pytest.raises(SnapshotDamaged):
        decode(encrypted[:-40], "zstd", "age", key=key)


def test_zstd_frames_have_a_checksum_and_can_be_concatenated(run: Run, tmp_path: Path) -> None:
    """The checksum detects corruption even without encryption."""
    (tmp_path / "data.zst").write_bytes(encode(EnvelopeEncoder()))

    assert b"Check: XXH64" in run("zstd", "--list", "--verbose", tmp_path / "data.zst")
    assert decode(run("zstd", stdin=PLAIN) * 2, "zstd") == PLAIN * 2
