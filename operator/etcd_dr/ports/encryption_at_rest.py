"""Access to the keys with which the Kubernetes API server encrypts values in etcd."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Protocol

from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.nodes.kms import DataKeys, KmsProvider


class ValueDecryptor(Protocol):
    def decrypt(self, key: bytes, value: bytes) -> bytes:
        """Decrypt the value of an etcd key. A value that cannot be decrypted is returned unchanged."""

    def has_key_for(self, value: bytes) -> bool:
        """Return whether the key needed to decrypt `value` is available."""


class ConfiguredKeys(ValueDecryptor, Protocol):
    """The contents of an EncryptionConfiguration."""

    @property
    def kms_providers(self) -> Sequence[KmsProvider]: ...

    def encrypt_like(self, key: bytes, value: bytes, model: KeyVersion) -> bytes | None:
        """Encrypt the value of an etcd key with the encryption key of `model`. Return None if that key is missing."""

    def with_data_keys(self, data_keys: DataKeys) -> ConfiguredKeys:
        """Return a copy that also decrypts the values whose keys a KMS plugin has unwrapped."""


ReadKeys = Callable[[bytes, str], ConfiguredKeys]
"""Parses an EncryptionConfiguration, given its contents and file name. Raises ConfigError if it is invalid."""


class EncryptionKey(Protocol):
    """A key from an EncryptionConfiguration. `secret` is only compared in memory and must never be logged or stored."""

    @property
    def provider(self) -> str: ...

    @property
    def name(self) -> str: ...

    @property
    def secret(self) -> bytes: ...


class ListKeys(Protocol):
    def __call__(self, body: bytes, *, subject: str) -> Sequence[EncryptionKey]:
        """Return the keys in an EncryptionConfiguration, starting with the key that encrypts new values.

        Raises ConfigError if the file is invalid.
        """
