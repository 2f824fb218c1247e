"""Keys that only the stock `age` knows: what is missing is named, and a part is never taken for the whole.

That everything else is as with other keys is part of the contract (tests/contract/test_codec.py).
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pyrage
import pytest

from builders.command_line import CommandLine
from etcd_dr.adapters.codec import EnvelopeDecoder, EnvelopeEncoder, parse_recipients, read_identity_files
from etcd_dr.domain.snapshots.manifest import StageFacts
from etcd_dr.errors import EtcdDrError, ToolFailed, ToolMissing
from real.peers.age_plugin import PluginKey, bech32, install

FindProgram = Callable[[str], Path]
POST_QUANTUM = bech32("age1pq", bytes(1216))
_PATH = os.environ["PATH"]


@pytest.fixture(autouse=True)
def path(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Path:
    """PATH is one directory, empty at first."""
    (tmp_path / "bin").mkdir()
    monkeypatch.setenv("PATH", str(tmp_path / "bin"))
    return tmp_path / "bin"


@pytest.fixture
def key(path: Path, stock_program: FindProgram, monkeypatch: pytest.MonkeyPatch) -> PluginKey:
    """A plug-in that is at hand, with the stock age."""
    monkeypatch.setenv("PATH", _PATH)
    (path / "age").symlink_to(stock_program("age"))
    monkeypatch.setenv("PATH", str(path))
    return install(path, "software")


def stand_in(path: Path, script: str) -> None:
    """Put another program in the place of age, with `data` and `out` for its standard input and output."""
    (path / "age").write_text(
        f"#!{sys.executable}\nimport os, sys, signal\ndata, out = sys.stdin.buffer, sys.stdout.buffer\n{script}\n"
    )
    (path / "age").chmod(0o755)


def encrypt(recipient: str, chunks: Iterator[bytes]) -> bytes:
    out = bytearray()
    EnvelopeEncoder(zstd_level=None, recipients=parse_recipients(recipient.split())).encode(chunks, out.extend)
    return bytes(out)


def decrypt(sealed: bytes, key: Path) -> bytes:
    plain, decoder = bytearray(), EnvelopeDecoder(read_identity_files([key]))
    decoder.decode(iter([sealed]), plain.extend, stages=(StageFacts(name="age"),), subject="it", limit_bytes=1 << 20)
    return bytes(plain)


def many(count: int = 200) -> Iterator[bytes]:
    return (bytes(100_000) for _ in range(count))


@pytest.mark.parametrize("recipient", [bech32("age1yubikey", bytes(33)), POST_QUANTUM])
def test_missing_age_is_named_also_when_the_operator_tries_it_out_at_its_start(recipient: str) -> None:
    EnvelopeEncoder(recipients=parse_recipients([str(pyrage.x25519.Identity.generate().to_public())])).check_tools()

    for use in (
        lambda: encrypt(recipient, many()),
        EnvelopeEncoder(recipients=parse_recipients([recipient])).check_tools,
    ):
        with pytest.raises(ToolMissing) as missing:
            use()
        assert (missing.value.subject, "tools.directories" in missing.value.next_step) == ("age", True)
        assert ("age-plugin-yubikey" in missing.value.next_step) is recipient.startswith("age1yubikey")


def test_missing_plugin_is_named(key: PluginKey) -> None:
    with pytest.raises(ToolMissing) as missing:
        encrypt(bech32("age1yubikey", bytes(33)), many())

    assert missing.value.subject == "age-plugin-yubikey"


def test_age_that_is_too_old_for_a_post_quantum_key_is_named(path: Path) -> None:
    """Before 1.3 it looks for a plug-in."""
    stand_in(path, 'sys.exit("age: error: pq plugin: couldn\'t start plugin: exec: not found")')

    with pytest.raises(ToolMissing, match=r"requires age 1\.3 or later"):
        encrypt(POST_QUANTUM, many())


def test_post_quantum_key_works_where_age_knows_it(path: Path, tmp_path: Path) -> None:
    """A stand-in for a version that cannot be had here: it checks what it is asked, and reads the identity where it is told."""
    stand_in(
        path,
        f"""import shutil
if sys.argv[1] == "--encrypt":
    assert sys.argv[2:] == ["--recipient", "{POST_QUANTUM}"]
    out.write(b"sealed:")
else:
    assert open(sys.argv[sys.argv.index("--identity") + 1]).read().startswith("AGE-SECRET-KEY-PQ-1")
    assert data.read(7) == b"sealed:"
shutil.copyfileobj(data, out)""",
    )
    (tmp_path / "key").write_text(bech32("age-secret-key-pq-", bytes(32)).upper())

    assert decrypt(encrypt(POST_QUANTUM, many(3)), tmp_path / "key") == bytes(300_000)


@pytest.mark.parametrize(
    "end", ["sys.exit('age: error: the card is gone')", "os.kill(os.getpid(), signal.SIGKILL)", ""]
)
def test_what_a_program_wrote_that_ends_early_is_no_snapshot(path: Path, end: str) -> None:
    stand_in(path, f"out.write(data.read(100))\nout.flush()\n{end}")

    with pytest.raises(ToolFailed):
        encrypt(POST_QUANTUM, many())


def test_failure_of_the_source_comes_through(key: PluginKey) -> None:
    """The same exception, and the program does not seal what it has got as if that were all."""

    def breaking() -> Iterator[bytes]:
        yield from many(5)
        raise EtcdDrError("the stream broke")

    with pytest.raises(EtcdDrError, match="the stream broke"):
        encrypt(key.recipient, breaking())


@pytest.mark.parametrize("failure", [OSError(28, "No space left on device"), BrokenPipeError(32, "Broken pipe")])
def test_failure_of_the_store_comes_through(path: Path, failure: OSError) -> None:
    """A full disk, or a reader that is gone, ends the program, and is not taken for a failure of the program's."""
    stand_in(path, "import shutil; shutil.copyfileobj(data, out)")

    def failing(_data: bytes) -> None:
        raise failure

    encoder = EnvelopeEncoder(zstd_level=None, recipients=parse_recipients([POST_QUANTUM]))
    with pytest.raises(OSError, match=str(failure.strerror)):
        encoder.encode(many(), failing)


def test_ordinary_key_opens_without_the_program(key: PluginKey, tmp_path: Path, path: Path) -> None:
    """Nobody has to touch a hardware key for a snapshot that another key at hand opens."""
    ordinary = pyrage.x25519.Identity.generate()
    (tmp_path / "keys").write_text(f"{key.identity}\n{ordinary}\n")
    sealed = encrypt(f"{key.recipient} {ordinary.to_public()}", many(3))
    (path / "age").unlink()

    assert decrypt(sealed, tmp_path / "keys") == bytes(300_000)


def test_keygen_has_the_stock_program_make_a_post_quantum_pair(path: Path, tmp_path: Path) -> None:
    """The file is written as for any other pair; an older program is named."""
    secret = bech32("age-secret-key-pq-", bytes(32)).upper()
    cli = CommandLine(tmp_path)
    missing = cli("keygen", "--post-quantum")
    (path / "age-keygen").write_text(
        f"#!{sys.executable}\nimport sys\nassert sys.argv[1:] == ['-pq']\n"
        f"print('# created: now\\n# public key: {POST_QUANTUM}\\n{secret}')\n"
    )
    (path / "age-keygen").chmod(0o755)

    made = cli("keygen", "--post-quantum", "--to", tmp_path / "key")

    assert "age-keygen" in missing.err
    assert made.status == 0, made.err
    assert made.out.strip() == POST_QUANTUM
    assert read_identity_files([tmp_path / "key"])[0].recipient == POST_QUANTUM
