"""The keys that determine how a store's records are signed, and which records are trusted."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

from etcd_dr.config.model import Config, TrustSection

DEFAULT_SIGNING_KEY_NAME = "signing.key"


@dataclass(frozen=True, slots=True)
class StoreKeys:
    """The settings from which `wiring/stores.py` builds a store's `Signatures`."""

    trust: TrustSection | None = None
    identity_files: tuple[Path, ...] = ()
    default_signing_key: Path | None = None
    """The file next to the configuration file. It is used only if it was derived from an identity."""
    expects_encryption: bool = False
    cluster: str | None = None
    """The cluster whose snapshots show whether an identity signs, or None for all clusters in the store."""
    starts_signing: bool = False
    """Whether the identities sign and require signatures, even if neither their files nor the store call for it."""

    @classmethod
    def of(cls, config: Config) -> StoreKeys:
        encryption = config.encryption
        return cls(config.trust, encryption.identity_files, default_signing_key(config), encryption.enabled)

    @property
    def signing_key(self) -> Path | None:
        """The file in which this machine looks for its signing key."""
        return (self.trust.signing_key if self.trust is not None else None) or self.default_signing_key


def default_signing_key(config: Config) -> Path | None:
    return config.directory / DEFAULT_SIGNING_KEY_NAME if config.directory is not None else None
