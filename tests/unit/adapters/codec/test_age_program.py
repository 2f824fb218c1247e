"""Tests for plugin keys and post-quantum keys, which require the external `age` program.

tests/contract/test_codec.py covers the behavior that these keys share with native keys.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pyrage
import pytest

from builders.command_line import CommandLine
from etcd_dr.adapters.codec.age import parse_recipients, read_identity_files
from etcd_dr.adapters.codec.envelope import EnvelopeDecoder, EnvelopeEncoder
from etcd_dr.domain.snapshots.manifest import StageFacts
from etcd_dr.errors import EtcdDrError, ToolFailed, ToolMissing
from real.peers.age_plugin import PluginKey, bech32, install

FindProgram = Callable[[str], Path]
POST_QUANTUM = bech32("age1pq", bytes(1216))
ORIGINAL_PATH = os.environ["PATH"]


@pytest.fixture(autouse=True)
def bin_directory(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Path:
    """Set PATH to a single empty directory."""
    (tmp_path / "bin").mkdir()
    monkeypatch.setenv("PATH", str(tmp_path / "bin"))
    return tmp_path / "bin"


@pytest.fixture
def plugin_key(bin_directory: Path, stock_program: FindProgram, monkeypatch: pytest.MonkeyPatch) -> PluginKey:
    """Install the real `age` program and a test plugin."""
    monkeypatch.setenv("PATH", ORIGINAL_PATH)
    (bin_directory / "age").symlink_to(stock_program("age"))
    monkeypatch.setenv("PATH", str(bin_directory))
    return install(bin_directory, "software")


def install_fake_age(bin_directory: Path, script: str) -> None:
    """Install a Python script as `age`. The script can use the binary streams `stdin` and `stdout`."""
    (bin_directory / "age").write_text(
        f"#!{sys.executable}\nimport os, sys, signal\nstdin = sys.stdin.buffer\nstdout = sys.stdout.buffer\n{script}\n"
    )
    (bin_directory / "age").chmod(0o755)


def encrypt(recipients: list[str], chunks: Iterator[bytes]) -> bytes:
    ciphertext = bytearray()
    EnvelopeEncoder(zstd_level=None, recipients=parse_recipients(recipients)).encode(chunks, ciphertext.extend)
    return bytes(ciphertext)


def decrypt(ciphertext: bytes, identity_file: Path) -> bytes:
    plaintext = bytearray()
    decoder = EnvelopeDecoder(read_identity_files([identity_file]))
    stages = (StageFacts(name="age"),)
    decoder.decode(iter([ciphertext]), plaintext.extend, stages=stages, subject="snapshot", limit_bytes=1 << 20)
    return bytes(plaintext)


def zero_chunks(count: int = 200) -> Iterator[bytes]:
    return (bytes(100_000) for _ in range(count))


def test_native_key_does_not_require_age() -> None:
    recipient = str(pyrage.x25519.Identity.generate().to_public())

    EnvelopeEncoder(recipients=parse_recipients([recipient])).check_tools()


@pytest.mark.parametrize(
    ("recipient", "needs_plugin"),
    [
        pytest.param(bech32("age1yubikey", bytes(33)), True, id="plugin key"),
        pytest.param(POST_QUANTUM, False, id="post-quantum key"),
    ],
)
def test_encryption_and_startup_check_report_missing_age(recipient: str, needs_plugin: bool) -> None:
    encoder = EnvelopeEncoder(recipients=parse_recipients([recipient]))

    with pytest.raises(ToolMissing) as encryption_failure:
        encrypt([recipient], zero_chunks())
    with pytest.raises(ToolMissing) as check_failure:
        encoder.check_tools()

    for error in (encryption_failure.value, check_failure.value):
        assert error.subject == "age"
        assert "tools.directories" in error.next_step
        assert ("age-plugin-yubikey" in error.next_step) is needs_plugin


def test_reports_a_missing_plugin(plugin_key: PluginKey) -> None:
    with pytest.raises(ToolMissing) as raised:
        encrypt([bech32("age1yubikey", bytes(33))], zero_chunks())

    assert raised.value.subject == "age-plugin-yubikey"


def test_reports_that_age_is_too_old_for_post_quantum_keys(bin_directory: Path) -> None:
    """Versions before 1.3 treat the key as a plugin key."""
    install_fake_age(bin_directory, 'sys.exit("age: error: pq plugin: couldn\'t start plugin: exec: not found")')

    with pytest.raises(ToolMissing, match=r"requires age 1\.3 or later"):
        encrypt([POST_QUANTUM], zero_chunks())


def test_passes_post_quantum_keys_to_age(bin_directory: Path, tmp_path: Path) -> None:
    """The installed age may be too old, so a fake checks the arguments and the identity file."""
    install_fake_age(
        bin_directory,
        f"""import shutil
if sys.argv[1] == "--encrypt":
    assert sys.argv[2:] == ["--recipient", "{POST_QUANTUM}"]
    stdout.write(b"sealed:")
else:
    assert open(sys.argv[sys.argv.index("--identity") + 1]).read().startswith("AGE-SECRET-KEY-PQ-1")
    assert stdin.read(7) == b"sealed:"
shutil.copyfileobj(stdin, stdout)""",
    )
    (tmp_path / "key").write_text(bech32("age-secret-key-pq-", bytes(32)).upper())

    ciphertext = encrypt([POST_QUANTUM], zero_chunks(3))

    assert decrypt(ciphertext, tmp_path / "key") == bytes(300_000)


@pytest.mark.parametrize(
    "exit_statement",
    [
        pytest.param("sys.exit('age: error: the card is gone')", id="error"),
        pytest.param("os.kill(os.getpid(), signal.SIGKILL)", id="killed"),
        pytest.param("", id="exit status 0"),
    ],
)
def test_fails_if_age_exits_before_reading_all_input(bin_directory: Path, exit_statement: str) -> None:
    install_fake_age(bin_directory, f"stdout.write(stdin.read(100))\nstdout.flush()\n{exit_statement}")

    with pytest.raises(ToolFailed):
        encrypt([POST_QUANTUM], zero_chunks())


def test_propagates_an_error_from_the_source(plugin_key: PluginKey) -> None:
    """Partial input must not be encrypted as if it were complete."""

    def failing_source() -> Iterator[bytes]:
        yield from zero_chunks(5)
        raise EtcdDrError("the stream broke")

    with pytest.raises(EtcdDrError, match="the stream broke"):
        encrypt([plugin_key.recipient], failing_source())


@pytest.mark.parametrize("failure", [OSError(28, "No space left on device"), BrokenPipeError(32, "Broken pipe")])
def test_propagates_an_error_from_the_store(bin_directory: Path, failure: OSError) -> None:
    """A write error stops age, but must not be reported as a failure of age."""
    install_fake_age(bin_directory, "import shutil; shutil.copyfileobj(stdin, stdout)")

    def failing_write(_data: bytes) -> None:
        raise failure

    encoder = EnvelopeEncoder(zstd_level=None, recipients=parse_recipients([POST_QUANTUM]))
    with pytest.raises(OSError, match=str(failure.strerror)):
        encoder.encode(zero_chunks(), failing_write)


def test_native_identity_decrypts_without_running_age(
    plugin_key: PluginKey, tmp_path: Path, bin_directory: Path
) -> None:
    """The user should not have to touch a hardware key if another key can decrypt the snapshot."""
    native_key = pyrage.x25519.Identity.generate()
    (tmp_path / "keys").write_text(f"{plugin_key.identity}\n{native_key}\n")
    ciphertext = encrypt([plugin_key.recipient, str(native_key.to_public())], zero_chunks(3))
    (bin_directory / "age").unlink()

    assert decrypt(ciphertext, tmp_path / "keys") == bytes(300_000)


def test_post_quantum_keygen_reports_missing_age_keygen(tmp_path: Path) -> None:
    cli = CommandLine(tmp_path)

    result = cli("config", "keygen", "--post-quantum")

    assert "age-keygen" in result.err


def test_post_quantum_keygen_saves_the_key_from_age_keygen(bin_directory: Path, tmp_path: Path) -> None:
    secret = bech32("age-secret-key-pq-", bytes(32)).upper()
    cli = CommandLine(tmp_path)
    (bin_directory / "age-keygen").write_text(
        f"#!{sys.executable}\nimport sys\nassert sys.argv[1:] == ['-pq']\n"
        f"print('# created: now\\n# public key: {POST_QUANTUM}\\n{secret}')\n"
    )
    (bin_directory / "age-keygen").chmod(0o755)

    result = cli("config", "keygen", "--post-quantum", "--to", tmp_path / "key")

    assert result.status == 0, result.err
    assert result.out.strip() == POST_QUANTUM
    assert read_identity_files([tmp_path / "key"])[0].recipient == POST_QUANTUM
