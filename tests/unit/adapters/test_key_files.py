"""Signer comments in key files, and the derivation of signing keys."""

import shutil
import subprocess

import pytest

from etcd_dr.adapters.key_files import (
    add_signer_comments,
    derive_signing_key,
    format_operator_key,
    format_signer_comments,
    read_key_file,
)
from etcd_dr.adapters.signing_key import parse_signing_key

IDENTITY = "AGE-SECRET-KEY-1Y6WP3S9VGHCAE3ZDM8TDSL0AEZHGA0V502TGTK0N9NXTA8Q453GQSU0R7X"
RECIPIENT = "age1xh33d4wa5a9e7tp8m5l52amw33k6r3wwe599ctndx5g64jjd6vmsc4x99p"
SIGNER = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAILaqP09ObGuD7FghBpAXtvND1uQ5jCkHWc+5zAbFWhNt"
"""Computed with `openssl kdf HKDF` and `openssl pkey`, as described in docs/stored-format.md."""
PLAIN_FILE = f"# created: 2027-01-09T00:00:00Z\n# public key: {RECIPIENT}\n{IDENTITY}\n"
LISTING_FILE = format_signer_comments([SIGNER]) + PLAIN_FILE


def test_derivation_never_changes():
    assert derive_signing_key(IDENTITY).public_key == SIGNER


@pytest.mark.parametrize(
    "body",
    [
        LISTING_FILE.encode(),
        LISTING_FILE.replace("\n", "\r\n").encode("utf-8-sig"),
        LISTING_FILE.encode("utf-16"),
        LISTING_FILE.replace("\n", " ").encode(),
        LISTING_FILE.replace("\n", "\\n").encode(),
        LISTING_FILE.replace(IDENTITY, IDENTITY.lower()).encode(),
        LISTING_FILE.replace(SIGNER, SIGNER[:30]).encode(),
    ],
    ids=["clean", "windows", "utf-16", "one-line", "escaped", "lowercase", "truncated-comment"],
)
def test_reformatted_key_file_still_requires_the_same_signer(tmp_path, body):
    (tmp_path / "key").write_bytes(body)

    file = read_key_file(tmp_path / "key")

    assert file.requires_signatures
    assert [signer.key for signer in file.signers()] == [SIGNER]


def test_no_key_is_derived_from_a_plugins_identity(tmp_path):
    (tmp_path / "key").write_text("AGE-PLUGIN-YUBIKEY-1QQQQQQQQQQQQ\n")

    assert read_key_file(tmp_path / "key").derive_keys() == ()


@pytest.mark.skipif(shutil.which("ssh-keygen") is None, reason="ssh-keygen is not installed")
def test_operator_key_signs_but_has_no_identity(tmp_path):
    text = format_operator_key(derive_signing_key(IDENTITY), {SIGNER: RECIPIENT})
    path = tmp_path / "signing.key"
    path.touch(0o600)
    path.write_text(text)

    shown = subprocess.run(["ssh-keygen", "-y", "-f", path], capture_output=True, text=True, check=True)

    assert shown.stdout.strip() == parse_signing_key(text.encode(), subject="").public_key == SIGNER
    assert (read_key_file(path).listed_keys, read_key_file(path).identities) == ({SIGNER: RECIPIENT}, ())


def test_comment_is_appended_once_on_its_own_line(tmp_path):
    path = tmp_path / "key"
    path.write_text(IDENTITY)

    assert add_signer_comments(read_key_file(path), [SIGNER])
    assert add_signer_comments(read_key_file(path), [SIGNER])

    assert path.read_text() == f"{IDENTITY}\n# etcd-dr signer: {SIGNER}\n"


def test_file_in_another_encoding_is_left_unchanged(tmp_path):
    path = tmp_path / "key"
    path.write_text(PLAIN_FILE, encoding="utf-16")

    assert not add_signer_comments(read_key_file(path), [SIGNER])
    assert path.read_text(encoding="utf-16") == PLAIN_FILE
