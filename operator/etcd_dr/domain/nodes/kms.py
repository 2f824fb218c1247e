"""The KMS providers of an EncryptionConfiguration, and the format of the values that they encrypt.

kube-apiserver encrypts a value with a data key, and stores that key next to the value, wrapped by the KMS. Only the
provider's plugin can unwrap it (k8s.io/apiserver, pkg/storage/value/encrypt/envelope).
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from etcd_dr.domain.protobuf import MalformedProtobuf, iter_fields, parse_protobuf

KMS_PREFIX = b"k8s:enc:kms:"
TRIAL_NAMESPACE = "etcd-dr-kms"
TRIAL_DIRECTORY = "/var/lib/etcd-dr-kms"
_HEADER = re.compile(KMS_PREFIX + rb"(v[12]):([^:]+):")


@dataclass(frozen=True, slots=True)
class KmsProvider:
    """`version` is `v1` or `v2`. `socket` is a path, or `@NAME` for an abstract socket."""

    name: str
    version: str
    socket: str


@dataclass(frozen=True, slots=True)
class WrappedKey:
    """An encrypted data key. Only KMS v2 has a key ID and annotations, which are encoded map entries."""

    provider: str
    version: str
    ciphertext: bytes
    key_id: bytes = b""
    annotations: frozenset[bytes] = frozenset()

    def belongs_to(self, provider: KmsProvider) -> bool:
        return (self.provider, self.version) == (provider.name, provider.version)


@dataclass(frozen=True, slots=True)
class KmsValue:
    """An encrypted etcd value. If `has_seed` is set, the data key is derived from the unwrapped key."""

    key: WrappedKey
    data: bytes
    has_seed: bool = False

    @classmethod
    def parse(cls, value: bytes) -> KmsValue | None:
        """Return None if no KMS has encrypted the value, or if the value is malformed."""
        header = _HEADER.match(value)
        if header is None:
            return None
        provider = header[2].decode(errors="replace")
        body = value[header.end() :]
        if header[1] == b"v1":
            end = 2 + int.from_bytes(body[:2])
            return cls(WrappedKey(provider, "v1", body[2:end]), body[end:])
        try:
            message = parse_protobuf(body)  # EncryptedObject in kmsv2/v2/api.proto
            fields = message.byte_strings
            annotations = (entry for number, entry in iter_fields(body) if number == 4 and isinstance(entry, bytes))
            key = WrappedKey(provider, "v2", fields[3], fields[2], frozenset(annotations))
            return cls(key, fields[1], has_seed=message.integers.get(5) == 1)
        except (MalformedProtobuf, KeyError):
            return None


@dataclass(frozen=True, slots=True)
class PluginPod:
    """A temporary copy of a plugin's static pod. `paths` are the cluster's files that it needs."""

    manifest: bytes = field(repr=False)
    paths: Sequence[str]
    directories: Sequence[str]


DataKeys = Mapping[WrappedKey, bytes]
"""Unwrapped keys. They must never be logged or stored."""
