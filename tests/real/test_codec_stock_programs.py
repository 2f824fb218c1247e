"""What we store is undone by the stock `age` and `zstd`, and what they wrote is undone by us."""

from __future__ import annotations

import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

from etcd_dr.adapters.codec import EnvelopeDecoder, EnvelopeEncoder, read_identity_files, read_recipients_files
from etcd_dr.domain.snapshots.manifest import StageFacts
from etcd_dr.errors import SnapshotDamaged
from fakes.etcd_database import EtcdDatabase

PLAIN = EtcdDatabase.of_keys(2000).to_bytes()
Run = Callable[..., bytes]


@pytest.fixture
def run(stock_program: Callable[[str], Path]) -> Run:
    def called(name: str, *words: str | Path, said: bytes = b"") -> bytes:
        return subprocess.run([stock_program(name), *words], input=said, check=True, capture_output=True).stdout

    return called


def encode(encoder: EnvelopeEncoder) -> bytes:
    out = bytearray()
    encoder.encode(iter([PLAIN[:100_000], PLAIN[100_000:]]), out.extend)
    return bytes(out)


def decode(body: bytes, *stages: str, key: Path | None = None) -> bytes:
    out, facts = bytearray(), tuple(StageFacts(name=name) for name in stages)
    decoder = EnvelopeDecoder(read_identity_files([key] if key else []))
    decoder.decode(iter([body]), out.extend, stages=facts, subject="a file", limit_bytes=1 << 30)
    return bytes(out)


@pytest.mark.parametrize(("kind", "threads"), [("age", 0), ("age", 2), ("ed25519", 0), ("rsa", 0)])
def test_each_side_opens_what_the_other_wrote_and_refuses_a_cut_file(
    run: Run, tmp_path: Path, kind: str, threads: int
) -> None:
    """Theirs are the files of talos-backup and of everybody's scripts; an administrator's SSH key serves too."""
    key, public = tmp_path / "key", tmp_path / "key.pub"
    if kind == "age":
        run("age-keygen", "--output", key)
        public.write_bytes(run("age-keygen", "-y", key))
    else:
        run("ssh-keygen", "-q", "-t", kind, "-b", "2048", "-N", "", "-C", "ops@example", "-f", key)

    ours = encode(EnvelopeEncoder(threads=threads, recipients=read_recipients_files([public])))
    packed = run("zstd", "-9", "-T2", said=PLAIN)

    assert run("zstd", "-d", said=run("age", "-d", "-i", key, said=ours)) == PLAIN
    for body in (ours, run("age", "-R", public, said=packed), run("age", "--armor", "-R", public, said=packed)):
        assert decode(body, "zstd", "age", key=key) == PLAIN
    with pytest.raises(subprocess.CalledProcessError):
        run("age", "-d", "-i", key, said=ours[:-40])
    with pytest.raises(SnapshotDamaged):
        decode(ours[:-40], "zstd", "age", key=key)


def test_our_frame_carries_a_checksum_and_theirs_behind_one_another_are_one_file(run: Run, tmp_path: Path) -> None:
    """Also without encryption nobody takes a changed byte for a good one."""
    (tmp_path / "data.zst").write_bytes(encode(EnvelopeEncoder()))

    assert b"Check: XXH64" in run("zstd", "--list", "--verbose", tmp_path / "data.zst")
    assert decode(run("zstd", said=PLAIN) * 2, "zstd") == PLAIN * 2
