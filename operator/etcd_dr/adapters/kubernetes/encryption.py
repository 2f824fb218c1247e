"""Decrypts and encrypts values as kube-apiserver does at rest, using its EncryptionConfiguration.

- An encrypted value starts with `k8s:enc:PROVIDER:v1:KEYNAME:`. Both the key name and the data can contain colons, and
  key names need not be unique. As in kube-apiserver, every key whose prefix matches is tried.
- aescbc uses a 16-byte IV and PKCS#7 padding. aesgcm uses a 12-byte nonce and the full etcd key as additional data.
  secretbox uses a 24-byte nonce and XSalsa20-Poly1305 (apiserver, storage/value/encrypt).
- KMS keys are stored in an external service, so those objects can be decrypted only with keys from its plugin.
- The file is parsed as in kube-apiserver: as JSON, or else as the first YAML document. Key names are always strings,
  and line breaks in base64 are ignored.
- A Talos machine configuration or secrets bundle stands for the EncryptionConfiguration that Talos derives from it.
"""

from __future__ import annotations

import copy
import json
import os
import re
import shlex
from base64 import b64decode
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

import yaml
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers import Cipher
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.ciphers.algorithms import AES
from cryptography.hazmat.primitives.ciphers.modes import CBC
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDFExpand
from cryptography.hazmat.primitives.padding import PKCS7

from etcd_dr.adapters.local_files import read_user_file
from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.nodes.kms import DataKeys, KmsProvider, KmsValue
from etcd_dr.domain.objects.compression import COMPRESSED_PREFIX
from etcd_dr.domain.objects.stored import StoredObject, read_object
from etcd_dr.domain.platforms import TALOS
from etcd_dr.domain.snapshots.key_files import ENCRYPTED_PREFIXES, key_entries, kms_providers
from etcd_dr.domain.yaml_loader import LimitedLoader, exceeded_limit, load_documents
from etcd_dr.errors import ConfigError, DecryptionFailed, EtcdDrError
from etcd_dr.hints import ShellCommand, hint

_PLAINTEXT_PREFIXES = (b"k8s\0", b"{", b"\xd9\xd9\xf7", COMPRESSED_PREFIX)
"""The first bytes of an unencrypted value in protobuf, JSON and CBOR format, and of a compressed value."""
_KEY_SIZES = {"aescbc": (16, 24, 32), "aesgcm": (16, 24, 32), "secretbox": (32,)}

OnDecryptionFailure = Callable[[StoredObject, EtcdDrError], object]


class ProviderKey(NamedTuple):
    """A key from an EncryptionConfiguration. Never log or print `secret`."""

    provider: str
    name: str
    secret: bytes

    @property
    def prefix(self) -> bytes:
        return f"k8s:enc:{self.provider}:v1:{self.name}:".encode(errors="replace")


class AtRestDecryptor:
    """A `ValueDecryptor` that uses the keys in one EncryptionConfiguration.

    `on_failure` is called for each object that cannot be decrypted because its encryption key is missing or wrong.
    """

    def __init__(
        self,
        keys: Iterable[ProviderKey],
        *,
        subject: str,
        on_failure: OnDecryptionFailure | None = None,
        kms_providers: Iterable[KmsProvider] = (),
    ) -> None:
        # Try the longest prefix first, because one key may be called `a` and another `a:b`.
        self._keys = sorted(((key.prefix, key) for key in keys), key=lambda pair: -len(pair[0]))
        self._subject = subject
        self._on_failure = on_failure
        self._data_keys: DataKeys = {}
        self.kms_providers = tuple(kms_providers)

    def with_data_keys(self, data_keys: DataKeys) -> AtRestDecryptor:
        decryptor = copy.copy(self)
        decryptor._data_keys = data_keys  # noqa: SLF001 - the same class
        return decryptor

    def decrypt(self, key: bytes, value: bytes) -> bytes:
        """Decrypt the value of an etcd key. Return it unchanged if it is unencrypted or cannot be decrypted."""
        if self._data_keys and (encrypted := KmsValue.parse(value)) and encrypted.key in self._data_keys:
            with suppress(InvalidTag, ValueError):
                return _decrypt_kms(self._data_keys[encrypted.key], encrypted, key)
        if not value.startswith(ENCRYPTED_PREFIXES):
            return value
        if (decrypted := self._try_keys(key, value)) is not None:
            return decrypted[1]
        if self._on_failure is not None and (stored_object := read_object(key, value)) is not None:
            self._on_failure(stored_object, self._decryption_error(stored_object, value))
        return value

    def encrypt_like(self, key: bytes, value: bytes, model: KeyVersion) -> bytes | None:
        if (decrypted := self._try_keys(model.key, model.value or b"")) is None:
            return None
        encryption_key = decrypted[0]
        return encryption_key.prefix + _ENCRYPTORS[encryption_key.provider](encryption_key.secret, value, key)

    def _try_keys(self, key: bytes, value: bytes) -> tuple[ProviderKey, bytes] | None:
        for prefix, encryption_key in self._keys:
            if value.startswith(prefix):
                with suppress(InvalidTag, ValueError):
                    decrypt = _DECRYPTORS[encryption_key.provider]
                    return encryption_key, decrypt(encryption_key.secret, value[len(prefix) :], key)
        return None

    def has_key_for(self, value: bytes) -> bool:
        return any(value.startswith(prefix) for prefix, _ in self._keys)

    def _decryption_error(self, stored_object: StoredObject, value: bytes) -> EtcdDrError:
        description = (
            f"{stored_object.identity} in namespace {stored_object.namespace}"
            if stored_object.namespace
            else str(stored_object.identity)
        )
        next_step = "Specify the EncryptionConfiguration file that kube-apiserver used when the object was written."
        if self.has_key_for(value):
            message = (
                f"cannot decrypt {description}: wrong secret for key {stored_object.encrypted} in the "
                "EncryptionConfiguration, or the stored value is damaged"
            )
            return DecryptionFailed(message, subject=self._subject, next_step=next_step)
        return ConfigError(
            f"cannot decrypt {description}: the EncryptionConfiguration does not contain key {stored_object.encrypted}",
            subject=self._subject,
            next_step=next_step,
        )


def _decrypt_aescbc(secret: bytes, ciphertext: bytes, _key: bytes) -> bytes:
    cipher = Cipher(AES(secret), CBC(ciphertext[:16])).decryptor()
    padded = cipher.update(ciphertext[16:]) + cipher.finalize()
    unpadder = PKCS7(128).unpadder()
    value = unpadder.update(padded) + unpadder.finalize()
    if not value.startswith(_PLAINTEXT_PREFIXES):  # about 1 in 256 wrong keys produces valid padding
        raise ValueError("the decrypted data is not a Kubernetes object")
    return value


def _decrypt_aesgcm(secret: bytes, ciphertext: bytes, key: bytes) -> bytes:
    return AESGCM(secret).decrypt(ciphertext[:12], ciphertext[12:], key)


def _decrypt_secretbox(secret: bytes, ciphertext: bytes, _key: bytes) -> bytes:
    from nacl.exceptions import CryptoError  # noqa: PLC0415 - only this provider needs PyNaCl
    from nacl.secret import SecretBox  # noqa: PLC0415

    try:
        return SecretBox(secret).decrypt(ciphertext)
    except CryptoError as error:
        raise ValueError(str(error)) from error


def _decrypt_kms(secret: bytes, value: KmsValue, key: bytes) -> bytes:
    if value.has_seed:
        return _decrypt_aesgcm(HKDFExpand(SHA256(), 32, value.data[:32]).derive(secret), value.data[32:], key)
    try:
        return _decrypt_aesgcm(secret, value.data, key)
    except InvalidTag:
        if value.key.version != "v1":
            raise
        return _decrypt_aescbc(secret, value.data, key)  # Kubernetes 1.24 and earlier


_DECRYPTORS: dict[str, Callable[[bytes, bytes, bytes], bytes]] = {
    "aescbc": _decrypt_aescbc,
    "aesgcm": _decrypt_aesgcm,
    "secretbox": _decrypt_secretbox,
}


def _encrypt_aescbc(secret: bytes, value: bytes, _key: bytes) -> bytes:
    vector = os.urandom(16)
    padder = PKCS7(128).padder()
    cipher = Cipher(AES(secret), CBC(vector)).encryptor()
    return vector + cipher.update(padder.update(value) + padder.finalize()) + cipher.finalize()


def _encrypt_aesgcm(secret: bytes, value: bytes, key: bytes) -> bytes:
    nonce = os.urandom(12)
    return nonce + AESGCM(secret).encrypt(nonce, value, key)


def _encrypt_secretbox(secret: bytes, value: bytes, _key: bytes) -> bytes:
    from nacl.secret import SecretBox  # noqa: PLC0415

    return bytes(SecretBox(secret).encrypt(value))


_ENCRYPTORS: dict[str, Callable[[bytes, bytes, bytes], bytes]] = {
    "aescbc": _encrypt_aescbc,
    "aesgcm": _encrypt_aesgcm,
    "secretbox": _encrypt_secretbox,
}


class _StringScalarLoader(LimitedLoader):
    """A YAML loader that parses all unquoted scalars as strings.

    This preserves encryption key names such as `2026-03-09`, `007`, `null` or `yes`.
    """


_StringScalarLoader.yaml_implicit_resolvers = {"<": [("tag:yaml.org,2002:merge", re.compile("^<<$"))]}


def read_encryption_config(path: Path, *, on_failure: OnDecryptionFailure | None = None) -> AtRestDecryptor:
    body = read_user_file(
        path, next_step=hint("Check the path and its permissions:", ShellCommand(f"ls -l {shlex.quote(str(path))}"))
    )
    keys = parse_encryption_config(body, subject=str(path))
    if not keys:
        raise _invalid_config_error(
            str(path), "the EncryptionConfiguration contains no aescbc, aesgcm or secretbox keys"
        )
    return AtRestDecryptor(keys, subject=str(path), on_failure=on_failure)


def read_keys(body: bytes, subject: str) -> AtRestDecryptor:
    keys = parse_encryption_config(body, subject=subject)
    return AtRestDecryptor(keys, subject=subject, kms_providers=kms_providers(_parse_document(body, subject)))


def parse_encryption_config(body: bytes, *, subject: str) -> tuple[ProviderKey, ...]:
    """Parse an EncryptionConfiguration and return its encryption keys, excluding KMS keys.

    Raises ConfigError if the configuration is invalid.
    """
    document = _parse_document(body, subject)
    if not isinstance(document, dict) or not isinstance(document.get("resources"), list):
        document = TALOS.backups.derive_encryption_config(body, subject)  # A file can come without a cluster.
    if document is None:
        raise _invalid_config_error(subject, "invalid EncryptionConfiguration: the resources list is missing")
    return tuple(
        ProviderKey(provider, str(key.get("name") or ""), _decode_secret(subject, provider, key))
        for provider, key in key_entries(document)
    )


def _parse_document(body: bytes, subject: str) -> Any:
    try:
        return json.loads(body)
    except (ValueError, RecursionError):
        pass
    try:
        try:
            return next(load_documents(body, _StringScalarLoader), None)
        except yaml.YAMLError:
            if b"\t" not in body:
                raise
            # Unlike PyYAML, Go's parser accepts a tab after a colon.
            return next(load_documents(body.replace(b"\t", b" "), _StringScalarLoader), None)
    except yaml.YAMLError as error:
        raise _invalid_config_error(
            subject, f"invalid EncryptionConfiguration: the file is not valid YAML{exceeded_limit(error)}"
        ) from error


def _decode_secret(subject: str, provider: str, key: Mapping[str, Any]) -> bytes:
    try:
        secret = b64decode("".join(str(key.get("secret") or "").split()), validate=True)
    except ValueError as error:
        raise _invalid_config_error(
            subject, f"invalid EncryptionConfiguration: the secret of key {key.get('name')} is not valid base64"
        ) from error
    if len(secret) not in _KEY_SIZES[provider]:
        raise _invalid_config_error(
            subject, f"invalid EncryptionConfiguration: {provider} does not accept a {len(secret)}-byte secret"
        )
    return secret


def _invalid_config_error(subject: str, message: str) -> ConfigError:
    return ConfigError(
        message,
        subject=subject,
        next_step="Specify the file that kube-apiserver uses for --encryption-provider-config, such as "
        "/etc/kubernetes/enc/enc.yaml. On Talos, specify secrets.yaml or the configuration of a control-plane node.",
    )
