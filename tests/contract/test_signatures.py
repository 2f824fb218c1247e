"""What we sign the stock ssh-keygen takes, what it and a real ssh-agent sign we take, and both refuse what was changed."""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from etcd_dr.adapters.signatures import SshSignatures
from etcd_dr.adapters.sshsig import from_armor, to_armor
from etcd_dr.config.model import TrustSection
from etcd_dr.domain.signatures import SIGNATURE_NAMESPACE_PREFIX, SignatureStatus, SignedRecord, Signer
from etcd_dr.errors import ToolFailed
from fakes.events import RecordingEvents

pytestmark = pytest.mark.skipif(shutil.which("ssh-keygen") is None, reason="no ssh-keygen at hand")
PLACE = "prod/snapshots/2026-08-20T03:00:00Z-9f2c/manifest.json"
RECORD = b'{"version":1,"id":"2026-08-20T03:00:00Z-9f2c","note":"caf\xc3\xa9"}'
PASSPHRASE = "correct horse"


def run(*command: str | Path, said: bytes = b"") -> subprocess.CompletedProcess[bytes]:
    return subprocess.run(command, input=said, capture_output=True, check=False, timeout=60)


def made(path: Path, kind: str, *, passphrase: str = "") -> Path:
    done = run("ssh-keygen", "-q", "-t", kind, "-N", passphrase, "-C", "operator@prod", "-f", path)
    assert done.returncode == 0, done.stderr
    return path


@pytest.fixture
def agent(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[[Path], None]]:
    """A real agent of this test's own; called with a key, it has that key."""
    socket = tmp_path / "agent"
    with subprocess.Popen(["ssh-agent", "-D", "-a", socket], stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        process.stdout.readline()  # it listens once it has said where
        monkeypatch.setenv("SSH_AUTH_SOCK", str(socket))
        yield lambda key: run("ssh-add", "-q", key).check_returncode()
        process.terminate()


def ecdsa_in_pem(directory: Path) -> Path:
    """As OpenSSL and `ssh-keygen -m PEM` write it."""
    key = made(directory / "key", "ecdsa")
    assert run("ssh-keygen", "-q", "-p", "-m", "PEM", "-N", "", "-f", key).returncode == 0
    assert key.read_text().startswith("-----BEGIN EC PRIVATE KEY-----")
    return key


def in_hardware(directory: Path) -> Path:
    """Made by the authenticator that OpenSSH tests itself with, which its own release of ssh-keygen takes."""
    library = Path(os.environ.get("ETCD_DR_TOOLS_DIR") or ".tools").absolute() / "bin" / "sk-dummy.so"
    os.environ["SSH_SK_PROVIDER"] = str(library)
    done = run("ssh-keygen", "-q", "-t", "ed25519-sk", "-N", "", "-f", directory / "key")
    if done.returncode != 0:
        pytest.skip(f"no hardware key can be had without hardware: {done.stderr.decode()}")
    return directory / "key"


@pytest.mark.parametrize("make", ["ed25519", "ecdsa", ecdsa_in_pem, in_hardware])
def test_signature_is_taken_by_both_sides_and_holds_for_its_place_alone(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, make: str | Callable[[Path], Path]
) -> None:
    """A record that we signed passes `ssh-keygen -Y verify`, one that ssh-keygen signed passes here, and no changed one does."""
    monkeypatch.setenv("SSH_SK_PROVIDER", "")
    key = make(tmp_path) if callable(make) else made(tmp_path / "key", make)
    public = key.with_name("key.pub").read_text()
    (tmp_path / "allowed_signers").write_text(
        f'operator@prod namespaces="{SIGNATURE_NAMESPACE_PREFIX}*" {Signer.parse(public).key}\n'
    )
    trust = TrustSection(signers_files=(tmp_path / "allowed_signers",), signing_key=key)
    signatures = SshSignatures(trust, RecordingEvents())

    def stock_takes(record: SignedRecord, place: str) -> bool:
        (tmp_path / "sig").write_text(to_armor(record.signature))
        words = ("-I", "operator@prod", "-n", SIGNATURE_NAMESPACE_PREFIX + place, "-s", tmp_path / "sig")
        done = run("ssh-keygen", "-Y", "verify", "-f", tmp_path / "allowed_signers", *words, said=record.body)
        return done.returncode == 0

    ours = SignedRecord.of(signatures.sign(RECORD, record_path=PLACE))
    stock = run("ssh-keygen", "-Y", "sign", "-n", SIGNATURE_NAMESPACE_PREFIX + PLACE, "-f", key, said=RECORD)
    theirs = SignedRecord(RECORD, from_armor(stock.stdout))

    for record in (ours, theirs):
        told = signatures.verify(record, record_path=PLACE)
        assert (told.status, told.signer) == (SignatureStatus.SIGNED, "operator@prod")
        assert stock_takes(record, PLACE)
        damaged = record.signature[:-9] + bytes([record.signature[-9] ^ 1]) + record.signature[-8:]
        for changed, place in (
            (SignedRecord(record.body.replace(b"9f2c", b"9f2d"), record.signature), PLACE),
            (SignedRecord(record.body, damaged), PLACE),
            (record, PLACE.replace("prod", "test")),
        ):
            assert signatures.verify(changed, record_path=place).status is SignatureStatus.BROKEN
            assert not stock_takes(changed, place)


def test_agent_signs_with_a_key_whose_public_half_is_all_that_is_named(
    tmp_path: Path, agent: Callable[[Path], None]
) -> None:
    """The private key need not be on this machine: an agent can be forwarded to it."""
    key = made(tmp_path / "key", "ed25519")
    public = (tmp_path / "key.pub").rename(tmp_path / "operator.pub")
    signatures = SshSignatures(TrustSection(signers=(public.read_text(),), signing_key=public), RecordingEvents())
    with pytest.raises(ToolFailed, match="ssh-agent does not have the matching private key"):
        signatures.sign(RECORD, record_path=PLACE)

    agent(key)
    signed = SignedRecord.of(signatures.sign(RECORD, record_path=PLACE))

    assert signatures.verify(signed, record_path=PLACE).status is SignatureStatus.SIGNED


def speak_as_before_9_1(directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """ssh-keygen says what 8.7 says where it has a public key and no agent: it takes it for a private one."""
    program = directory / "ssh-keygen"
    older = r"""sed 's/No private key found for \("[^"]*"\)/Load key \1: invalid format/' "$0.said" >&2"""
    program.write_text(f'#!/bin/sh\n{shutil.which("ssh-keygen")} "$@" 2> "$0.said"\nstatus=$?\n{older}\nexit $status\n')
    program.chmod(0o755)
    monkeypatch.setenv("PATH", f"{directory}:{os.environ['PATH']}")


@pytest.mark.parametrize(("kind", "is_old"), [("ed25519", True), ("ecdsa", False)])
def test_passphrase_is_asked_for_once(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, kind: str, is_old: bool) -> None:
    """A snapshot has several records, and a person types a passphrase once for all of them."""
    key = made(tmp_path / "key", kind, passphrase=PASSPHRASE)
    if is_old:
        speak_as_before_9_1(tmp_path, monkeypatch)
    ask = tmp_path / "ask"
    ask.write_text(f"#!/bin/sh\necho asked >> {tmp_path}/asked\necho '{PASSPHRASE}'\n")
    ask.chmod(0o755)
    monkeypatch.delenv("SSH_AUTH_SOCK", raising=False)
    monkeypatch.setenv("SSH_ASKPASS", str(ask))
    monkeypatch.setenv("SSH_ASKPASS_REQUIRE", "force")
    before = key.read_bytes()
    trust = TrustSection(signers=((tmp_path / "key.pub").read_text(),), signing_key=key)
    signatures = SshSignatures(trust, RecordingEvents())

    signed = [SignedRecord.of(signatures.sign(RECORD, record_path=PLACE)) for _ in range(3)]

    assert {signatures.verify(each, record_path=PLACE).status for each in signed} == {SignatureStatus.SIGNED}
    assert (tmp_path / "asked").read_text() == "asked\n"
    assert key.read_bytes() == before  # what was opened stays in memory
