"""Encrypts values as kube-apiserver does for encryption at rest, and builds the matching configuration."""

from __future__ import annotations

import json
from base64 import b64encode

from cryptography.hazmat.primitives.ciphers import Cipher
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.ciphers.algorithms import AES
from cryptography.hazmat.primitives.ciphers.modes import CBC
from cryptography.hazmat.primitives.padding import PKCS7
from nacl.secret import SecretBox

KEY = b"/registry/secrets/shop/a"
VALUE = b"k8s\0the secret"


def encrypt_value(
    provider: str, secret: bytes, *, name: str = "key1", value: bytes = VALUE, key: bytes = KEY, nonce: int = 7
) -> bytes:
    """Return the encrypted value as etcd stores it.

    The nonce repeats the byte `nonce`. Pass 0 for colons or 10 for newlines, which a parser could take for separators.
    """
    fill = bytes([nonce]) if nonce else b":"
    if provider == "aescbc":
        padder = PKCS7(128).padder()
        cipher = Cipher(AES(secret), CBC(fill * 16)).encryptor()
        data = fill * 16 + cipher.update(padder.update(value) + padder.finalize()) + cipher.finalize()
    elif provider == "aesgcm":
        data = fill * 12 + AESGCM(secret).encrypt(fill * 12, value, key)
    else:
        data = bytes(SecretBox(secret).encrypt(value, fill * 24))
    return f"k8s:enc:{provider}:v1:{name}:".encode() + data


def encryption_config(*keys: tuple[str, str, bytes]) -> bytes:
    """Return an EncryptionConfiguration. Each key is a tuple of provider, name and secret.

    Without keys, the configuration has only the `identity` provider, which does not encrypt.
    """
    providers = [
        {provider: {"keys": [{"name": name, "secret": b64encode(secret).decode()}]}} for provider, name, secret in keys
    ]
    resources = [{"resources": ["secrets"], "providers": [*providers, {"identity": {}}]}]
    return json.dumps(
        {"apiVersion": "apiserver.config.k8s.io/v1", "kind": "EncryptionConfiguration", "resources": resources}
    ).encode()
