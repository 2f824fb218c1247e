"""Named signers with real Ed25519 keys.

Example:

    alice = SigningUser(tmp_path, "alice")
    store.signatures = alice.signatures(trusting=[alice])  # signs with Alice's key, and trusts only that key
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, PublicFormat

from etcd_dr.config.model import TrustSection
from etcd_dr.config.store_keys import StoreKeys
from etcd_dr.config.stores.section import StoreSection
from etcd_dr.ports.signatures import Signatures
from etcd_dr.wiring.stores import open_store
from fakes.context import fake_context


class SigningUser:
    def __init__(self, directory: Path, name: str) -> None:
        key = Ed25519PrivateKey.generate()
        self.name = name
        self.key_file = directory / f"{name}.signing"
        self.key_file.write_bytes(key.private_bytes(Encoding.PEM, PrivateFormat.OpenSSH, NoEncryption()))
        self.key_file.chmod(0o600)
        self.key = key.public_key().public_bytes(Encoding.OpenSSH, PublicFormat.OpenSSH).decode()
        self._directory = directory

    @property
    def public_key_line(self) -> str:
        """The public key in the format of `trust.signers`."""
        return f"{self.key} {self.name}"

    def signatures(self, *, trusting: Sequence[SigningUser] = ()) -> Signatures:
        """Return `Signatures` that sign with this user's key. If `trusting` is empty, all records are trusted."""
        return make_signatures(self._directory, signing=self, trusting=trusting)


def make_signatures(
    directory: Path, *, signing: SigningUser | None = None, trusting: Sequence[SigningUser] = ()
) -> Signatures:
    """Return the `Signatures` for a trust configuration. `directory` can be any existing directory."""
    trust = TrustSection(
        signers=tuple(signer.public_key_line for signer in trusting),
        signing_key=signing.key_file if signing is not None else None,
    )
    section = StoreSection.model_validate({"name": "any", "directory": {"path": directory}})
    return open_store(section, fake_context(), StoreKeys(trust)).signatures
