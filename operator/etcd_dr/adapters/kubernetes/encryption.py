"""Values that the API server encrypted before it gave them to etcd, opened with its EncryptionConfiguration.

- A value begins with `k8s:enc:PROVIDER:v1:KEYNAME:`. Names may hold colons, and so may the data behind them: as in the
  API server, a key is tried where its whole name stands there. Several keys may have one name: each is tried.
- aescbc: 16 bytes IV, PKCS#7. aesgcm: 12 bytes nonce, and the whole etcd key as additional data. secretbox: 24 bytes
  nonce, XSalsa20 with Poly1305 (apiserver, storage/value/encrypt).
- With kms the key is in another program. Such objects are listed by their names and stay closed.
- The file is read as kube-apiserver reads it: JSON, else the first document of YAML, in which a name is the text that
  stands there, whatever it looks like. Go's base64 passes over line ends.
"""

from __future__ import annotations

import json
import re
import shlex
from base64 import b64decode
from collections.abc import Callable, Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any, NamedTuple

import yaml
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers import Cipher
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.ciphers.algorithms import AES
from cryptography.hazmat.primitives.ciphers.modes import CBC
from cryptography.hazmat.primitives.padding import PKCS7

from etcd_dr.adapters.local_files import read_named
from etcd_dr.domain.objects.stored import StoredObject, read_object
from etcd_dr.domain.snapshots.companions import PROVIDERS, SEALED
from etcd_dr.errors import ConfigError, DecryptionFailed, EtcdDrError
from etcd_dr.hints import ShellCommand, hint

_VALUES = (b"k8s\0", b"{", b"\xd9\xd9\xf7")
"""How a value in clear begins: protobuf, JSON, CBOR."""
_SIZES = {"aescbc": (16, 24, 32), "aesgcm": (16, 24, 32), "secretbox": (32,)}

OnClosed = Callable[[StoredObject, EtcdDrError], object]
"""Is told of an object that stays closed, and why."""


class Key(NamedTuple):
    """A key of the file. `secret` is secret."""

    provider: str
    name: str
    secret: bytes

    @property
    def prefix(self) -> bytes:
        """What a value that was encrypted with it begins with."""
        return f"k8s:enc:{self.provider}:v1:{self.name}:".encode(errors="replace")


class SealedValues:
    """Implements ports.kubernetes.ValueKeys for one file, `subject`. `on_closed` is told of each that needs a key of a file and stays
    closed."""

    def __init__(self, keys: Iterable[Key], *, subject: str, on_closed: OnClosed | None = None) -> None:
        # The longest name first: `a` may be the name of one key, and `a:b` that of another.
        self._keys = sorted(((key.prefix, key) for key in keys), key=lambda pair: -len(pair[0]))
        self._subject = subject
        self._on_closed = on_closed

    def open(self, key: bytes, value: bytes) -> bytes:
        """Return the value of an etcd key in clear. One that no key opens comes back as it is, as one in clear does."""
        if not value.startswith(SEALED):
            return value
        for prefix, each in self._keys:
            if value.startswith(prefix):
                try:
                    return _OPENERS[each.provider](each.secret, value[len(prefix) :], key)
                except (InvalidTag, ValueError):
                    continue
        if self._on_closed is not None and (found := read_object(key, value)) is not None:
            self._on_closed(found, self._why_closed(found, value))
        return value

    def has_name_of(self, value: bytes) -> bool:
        """Whether the file has a key of the name that an encrypted value tells."""
        return any(value.startswith(prefix) for prefix, _ in self._keys)

    def _why_closed(self, found: StoredObject, value: bytes) -> EtcdDrError:
        what = f"{found.identity} in namespace {found.namespace}" if found.namespace else str(found.identity)
        next_step = "Specify the EncryptionConfiguration file that kube-apiserver used when the object was written."
        if self.has_name_of(value):
            why = (
                f"cannot decrypt {what}: wrong secret for key {found.encrypted} in the EncryptionConfiguration, or "
                "the stored value is damaged"
            )
            return DecryptionFailed(why, subject=self._subject, next_step=next_step)
        return ConfigError(
            f"cannot decrypt {what}: the EncryptionConfiguration does not contain key {found.encrypted}",
            subject=self._subject,
            next_step=next_step,
        )


def _aescbc(secret: bytes, sealed: bytes, _key: bytes) -> bytes:
    cipher = Cipher(AES(secret), CBC(sealed[:16])).decryptor()
    padded = cipher.update(sealed[16:]) + cipher.finalize()
    unpadder = PKCS7(128).unpadder()
    value = unpadder.update(padded) + unpadder.finalize()
    if not value.startswith(_VALUES):  # one wrong key of 256 leaves a padding that looks right
        raise ValueError("the decrypted data is not a Kubernetes object")
    return value


def _aesgcm(secret: bytes, sealed: bytes, key: bytes) -> bytes:
    return AESGCM(secret).decrypt(sealed[:12], sealed[12:], key)


def _secretbox(secret: bytes, sealed: bytes, _key: bytes) -> bytes:
    from nacl.exceptions import CryptoError  # noqa: PLC0415 - for this provider alone
    from nacl.secret import SecretBox  # noqa: PLC0415

    try:
        return SecretBox(secret).decrypt(sealed)
    except CryptoError as error:
        raise ValueError(str(error)) from error


_OPENERS: dict[str, Callable[[bytes, bytes, bytes], bytes]] = {
    "aescbc": _aescbc,
    "aesgcm": _aesgcm,
    "secretbox": _secretbox,
}


class _AsWritten(yaml.SafeLoader):
    """Leaves every plain word as it stands there: a key may be called 2026-03-09, 007, null or yes."""


_AsWritten.yaml_implicit_resolvers = {"<": [("tag:yaml.org,2002:merge", re.compile("^<<$"))]}


def read_encryption_config(path: Path, *, on_closed: OnClosed | None = None) -> SealedValues:
    """Return what opens values. Raises FileUnreadable, and ConfigError for what is no EncryptionConfiguration or has no key."""
    body = read_named(
        path, next_step=hint("Check the path and its permissions:", ShellCommand(f"ls -l {shlex.quote(str(path))}"))
    )
    keys = parse_encryption_config(body, subject=str(path))
    if not keys:
        raise _no_config(str(path), "the EncryptionConfiguration contains no aescbc, aesgcm or secretbox keys")
    return SealedValues(keys, subject=str(path), on_closed=on_closed)


def read_keys(body: bytes, subject: str) -> SealedValues:
    """Implements ports.kubernetes.ReadKeys."""
    return SealedValues(parse_encryption_config(body, subject=subject), subject=subject)


def parse_encryption_config(body: bytes, *, subject: str) -> tuple[Key, ...]:
    """Return the keys in an EncryptionConfiguration; none where only a kms has them, or nothing is encrypted.

    Raises ConfigError for what is no such file, and for a key that is none.
    """
    said = _document(body, subject)
    if not isinstance(said, dict) or not isinstance(said.get("resources"), list):
        raise _no_config(subject, "invalid EncryptionConfiguration: the resources list is missing")
    return tuple(
        Key(provider, str(key.get("name") or ""), _secret(subject, provider, key))
        for provider, key in _said_keys(said["resources"])
    )


def _document(body: bytes, subject: str) -> Any:
    try:
        return json.loads(body)
    except (ValueError, RecursionError):
        pass
    try:
        try:
            return next(yaml.load_all(body, _AsWritten), None)
        except yaml.YAMLError:
            if b"\t" not in body:
                raise
            return next(yaml.load_all(body.replace(b"\t", b" "), _AsWritten), None)  # Go takes one after a colon
    except (ValueError, TypeError, AttributeError, LookupError, RecursionError, yaml.YAMLError) as error:
        # The parser has errors of its own for some, and trips over others, such as `!!timestamp now`.
        raise _no_config(subject, "invalid EncryptionConfiguration: the file is not valid YAML") from error


def _said_keys(resources: list[Any]) -> Iterator[tuple[str, Mapping[str, Any]]]:
    for resource in resources:
        for entry in _mappings_in(resource, "providers"):
            for provider in PROVIDERS:
                yield from ((provider, key) for key in _mappings_in(entry.get(provider), "keys"))


def _mappings_in(said: Any, name: str) -> list[Mapping[str, Any]]:
    listed = said.get(name) if isinstance(said, dict) else None
    return [each for each in listed if isinstance(each, dict)] if isinstance(listed, list) else []


def _secret(subject: str, provider: str, key: Mapping[str, Any]) -> bytes:
    try:
        secret = b64decode("".join(str(key.get("secret") or "").split()), validate=True)
    except ValueError as error:
        raise _no_config(
            subject, f"invalid EncryptionConfiguration: the secret of key {key.get('name')} is not valid base64"
        ) from error
    if len(secret) not in _SIZES[provider]:
        raise _no_config(
            subject, f"invalid EncryptionConfiguration: {provider} does not accept a {len(secret)}-byte secret"
        )
    return secret


def _no_config(subject: str, why: str) -> ConfigError:
    return ConfigError(
        why,
        subject=subject,
        next_step="Specify the file that kube-apiserver uses for --encryption-provider-config, such as "
        "/etc/kubernetes/enc/enc.yaml.",
    )
