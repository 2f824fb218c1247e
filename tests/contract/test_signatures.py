"""Interoperability of record signatures with OpenSSH's ssh-keygen and ssh-agent."""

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
from etcd_dr.config.store_keys import StoreKeys
from etcd_dr.domain.signatures import SIGNATURE_NAMESPACE_PREFIX, SignatureStatus, SignedRecord, Signer
from etcd_dr.errors import ToolFailed
from fakes.events import RecordingEvents

pytestmark = pytest.mark.skipif(shutil.which("ssh-keygen") is None, reason="ssh-keygen is not installed")
RECORD_PATH = "prod/snapshots/2026-08-20T03:00:00Z-9f2c/manifest.json"
RECORD = b'{"version":1,"id":"2026-08-20T03:00:00Z-9f2c","note":"caf\xc3\xa9"}'
PASSPHRASE = "correct horse"


def run(*command: str | Path, stdin: bytes = b"") -> subprocess.CompletedProcess[bytes]:
    return subprocess.run(command, input=stdin, capture_output=True, check=False, timeout=60)


def generate_key(path: Path, kind: str, *, passphrase: str = "") -> Path:
    result = run("ssh-keygen", "-q", "-t", kind, "-N", passphrase, "-C", "operator@prod", "-f", path)
    assert result.returncode == 0, result.stderr
    return path


@pytest.fixture
def agent(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[[Path], None]]:
    """Start a dedicated ssh-agent, and yield a function that adds a key to it."""
    socket = tmp_path / "agent"
    with subprocess.Popen(["ssh-agent", "-D", "-a", socket], stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        process.stdout.readline()  # the agent prints its socket path after it starts listening
        monkeypatch.setenv("SSH_AUTH_SOCK", str(socket))
        yield lambda key: run("ssh-add", "-q", key).check_returncode()
        process.terminate()


def ed25519_key(directory: Path) -> Path:
    return generate_key(directory / "key", "ed25519")


def ecdsa_key(directory: Path) -> Path:
    return generate_key(directory / "key", "ecdsa")


def ecdsa_pem_key(directory: Path) -> Path:
    """Generate a key in the format that OpenSSL and `ssh-keygen -m PEM` write."""
    key = generate_key(directory / "key", "ecdsa")
    assert run("ssh-keygen", "-q", "-p", "-m", "PEM", "-N", "", "-f", key).returncode == 0
    assert key.read_text().startswith("-----BEGIN EC PRIVATE KEY-----")
    return key


def hardware_key(directory: Path) -> Path:
    """Generate a key with OpenSSH's dummy authenticator, which requires ssh-keygen from the same release."""
    library = Path(os.environ.get("ETCD_DR_TOOLS_DIR") or ".tools").absolute() / "bin" / "sk-dummy.so"
    os.environ["SSH_SK_PROVIDER"] = str(library)
    result = run("ssh-keygen", "-q", "-t", "ed25519-sk", "-N", "", "-f", directory / "key")
    if result.returncode != 0:
        pytest.skip("simulating a hardware key requires sk-dummy.so from the same OpenSSH release as ssh-keygen")
    return directory / "key"


@pytest.mark.parametrize("create_key", [ed25519_key, ecdsa_key, ecdsa_pem_key, hardware_key])
def test_signatures_interoperate_with_ssh_keygen(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, create_key: Callable[[Path], Path]
) -> None:
    """Both implementations accept each other's signatures, and reject a modified body, signature or path."""
    monkeypatch.setenv("SSH_SK_PROVIDER", "")
    key = create_key(tmp_path)
    public = key.with_name("key.pub").read_text()
    (tmp_path / "allowed_signers").write_text(
        f'operator@prod namespaces="{SIGNATURE_NAMESPACE_PREFIX}*" {Signer.parse(public).key}\n'
    )
    trust = TrustSection(signers_files=(tmp_path / "allowed_signers",), signing_key=key)
    signatures = SshSignatures(StoreKeys(trust), RecordingEvents())

    def ssh_keygen_accepts(record: SignedRecord, record_path: str) -> bool:
        (tmp_path / "sig").write_text(to_armor(record.signature))
        options = ("-I", "operator@prod", "-n", SIGNATURE_NAMESPACE_PREFIX + record_path, "-s", tmp_path / "sig")
        result = run("ssh-keygen", "-Y", "verify", "-f", tmp_path / "allowed_signers", *options, stdin=record.body)
        return result.returncode == 0

    ours = SignedRecord.of(signatures.sign(RECORD, record_path=RECORD_PATH))
    ssh_keygen = run(
        "ssh-keygen", "-Y", "sign", "-n", SIGNATURE_NAMESPACE_PREFIX + RECORD_PATH, "-f", key, stdin=RECORD
    )
    theirs = SignedRecord(RECORD, from_armor(ssh_keygen.stdout))

    for record in (ours, theirs):
        verification = signatures.verify(record, record_path=RECORD_PATH)
        assert verification.status == SignatureStatus.SIGNED
        assert verification.signer == "operator@prod"
        assert ssh_keygen_accepts(record, RECORD_PATH)
        damaged = record.signature[:-9] + bytes([record.signature[-9] ^ 1]) + record.signature[-8:]
        for changed, record_path in (
            (SignedRecord(record.body.replace(b"9f2c", b"9f2d"), record.signature), RECORD_PATH),
            (SignedRecord(record.body, damaged), RECORD_PATH),
            (record, RECORD_PATH.replace("prod", "test")),
        ):
            assert signatures.verify(changed, record_path=record_path).status is SignatureStatus.BROKEN
            assert not ssh_keygen_accepts(changed, record_path)


def test_signs_through_the_agent_if_only_a_public_key_is_configured(
    tmp_path: Path, agent: Callable[[Path], None]
) -> None:
    """With agent forwarding, the private key does not have to be on this machine."""
    key = generate_key(tmp_path / "key", "ed25519")
    public = (tmp_path / "key.pub").rename(tmp_path / "operator.pub")
    signatures = SshSignatures(
        StoreKeys(TrustSection(signers=(public.read_text(),), signing_key=public)), RecordingEvents()
    )
    with pytest.raises(ToolFailed, match="ssh-agent does not have the matching private key"):
        signatures.sign(RECORD, record_path=RECORD_PATH)

    agent(key)
    signed = SignedRecord.of(signatures.sign(RECORD, record_path=RECORD_PATH))

    assert signatures.verify(signed, record_path=RECORD_PATH).status is SignatureStatus.SIGNED


def imitate_openssh_8_7(directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Imitate ssh-keygen before 9.1, which tries to load a public key as a private key if there is no agent."""
    program = directory / "ssh-keygen"
    older = r"""sed 's/No private key found for \("[^"]*"\)/Load key \1: invalid format/' "$0.stderr" >&2"""
    program.write_text(
        f'#!/bin/sh\n{shutil.which("ssh-keygen")} "$@" 2> "$0.stderr"\nstatus=$?\n{older}\nexit $status\n'
    )
    program.chmod(0o755)
    monkeypatch.setenv("PATH", f"{directory}:{os.environ['PATH']}")


@pytest.mark.parametrize(
    ("kind", "is_old"),
    [pytest.param("ed25519", True, id="OpenSSH 8.7"), pytest.param("ecdsa", False, id="installed OpenSSH")],
)
def test_prompts_for_the_passphrase_only_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, kind: str, is_old: bool
) -> None:
    """A snapshot has several records to sign."""
    key = generate_key(tmp_path / "key", kind, passphrase=PASSPHRASE)
    if is_old:
        imitate_openssh_8_7(tmp_path, monkeypatch)
    askpass = tmp_path / "askpass"
    askpass.write_text(f"#!/bin/sh\necho asked >> {tmp_path}/asked\necho '{PASSPHRASE}'\n")
    askpass.chmod(0o755)
    monkeypatch.delenv("SSH_AUTH_SOCK", raising=False)
    monkeypatch.setenv("SSH_ASKPASS", str(askpass))
    monkeypatch.setenv("SSH_ASKPASS_REQUIRE", "force")
    before = key.read_bytes()
    trust = TrustSection(signers=((tmp_path / "key.pub").read_text(),), signing_key=key)
    signatures = SshSignatures(StoreKeys(trust), RecordingEvents())

    signed = [SignedRecord.of(signatures.sign(RECORD, record_path=RECORD_PATH)) for _ in range(3)]

    assert {signatures.verify(record, record_path=RECORD_PATH).status for record in signed} == {SignatureStatus.SIGNED}
    assert (tmp_path / "asked").read_text() == "asked\n"
    assert key.read_bytes() == before  # the decrypted key is kept only in memory
