"""Decodes the fields of a stored pod that kubeadm and manual edits commonly set in a static pod manifest.

The field numbers are from core/v1/generated.proto in k8s.io/api.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial
from typing import Any, NamedTuple

from etcd_dr.domain.objects.body import ObjectBody
from etcd_dr.domain.protobuf import MalformedProtobuf, iter_fields


class _Field(NamedTuple):
    """A field without a name is an embedded struct, whose fields belong to its parent."""

    name: str
    decode: Callable[[Any], Any] = bytes.decode
    is_repeated: bool = False


@dataclass(frozen=True, slots=True)
class _Message:
    fields: Mapping[int, _Field]

    def __call__(self, encoded: bytes) -> dict[str, Any]:
        document: dict[str, Any] = {}
        for number, raw in iter_fields(encoded):
            if (field := self.fields.get(number)) is None:
                continue
            value = field.decode(raw)
            if field.is_repeated:
                document.setdefault(field.name, []).append(value)
            elif not field.name:
                document |= value
            elif value not in ("", 0):
                document[field.name] = value
        return document


_repeated = partial(_Field, is_repeated=True)
_INT_OR_STRING = _Message({2: _Field("value", int), 3: _Field("value")})
_QUANTITY_ENTRY = _Message({1: _Field("name"), 2: _Field("", _Message({1: _Field("value")}))})
_RESOURCES = _Message({1: _repeated("limits", _QUANTITY_ENTRY), 2: _repeated("requests", _QUANTITY_ENTRY)})


def _decode_resources(encoded: bytes) -> dict[str, dict[str, str]]:
    return {kind: {entry["name"]: entry["value"] for entry in entries} for kind, entries in _RESOURCES(encoded).items()}


_PORT = _Field("port", lambda encoded: _INT_OR_STRING(encoded)["value"])
_HEADERS = _repeated("httpHeaders", _Message({1: _Field("name"), 2: _Field("value")}))
_PROBE_HANDLER = _Message(
    {
        1: _Field("exec", _Message({1: _repeated("command")})),
        2: _Field(
            "httpGet", _Message({1: _Field("path"), 2: _PORT, 3: _Field("host"), 4: _Field("scheme"), 5: _HEADERS})
        ),
        3: _Field("tcpSocket", _Message({1: _PORT, 2: _Field("host")})),
        4: _Field("grpc", _Message({1: _Field("port", int), 2: _Field("service")})),
    }
)
_PROBE = _Message(
    {
        1: _Field("", _PROBE_HANDLER),
        2: _Field("initialDelaySeconds", int),
        3: _Field("timeoutSeconds", int),
        4: _Field("periodSeconds", int),
        5: _Field("successThreshold", int),
        6: _Field("failureThreshold", int),
    }
)
_VARIABLE_SOURCE = _Message(
    {
        1: _Field("fieldRef", _Message({2: _Field("fieldPath")})),
        2: _Field(
            "resourceFieldRef", _Message({2: _Field("resource"), 3: _Field("", _Message({1: _Field("divisor")}))})
        ),
    }
)
_MOUNT = _Message({1: _Field("name"), 2: _Field("readOnly", bool), 3: _Field("mountPath"), 4: _Field("subPath")})
_CONTAINER = _Message(
    {
        1: _Field("name"),
        2: _Field("image"),
        3: _repeated("command"),
        4: _repeated("args"),
        6: _repeated("ports", _Message({1: _Field("name"), 3: _Field("containerPort", int), 4: _Field("protocol")})),
        7: _repeated(
            "env", _Message({1: _Field("name"), 2: _Field("value"), 3: _Field("valueFrom", _VARIABLE_SOURCE)})
        ),
        8: _Field("resources", _decode_resources),
        9: _repeated("volumeMounts", _MOUNT),
        10: _Field("livenessProbe", _PROBE),
        11: _Field("readinessProbe", _PROBE),
        22: _Field("startupProbe", _PROBE),
    }
)
_VOLUME_SOURCE = _Message(
    {
        1: _Field("hostPath", _Message({1: _Field("path"), 2: _Field("type")})),
        2: _Field("emptyDir", _Message({1: _Field("medium")})),
    }
)
_POD_SPEC = _Message(
    {
        1: _repeated("volumes", _Message({1: _Field("name"), 2: _Field("", _VOLUME_SOURCE)})),
        2: _repeated("containers", _CONTAINER),
        20: _repeated("initContainers", _CONTAINER),
        23: _repeated("hostAliases", _Message({1: _Field("ip"), 2: _repeated("hostnames")})),
    }
)


def with_stored_fields(spec: Mapping[str, Any], stored: ObjectBody) -> dict[str, Any] | None:
    """Return `spec` with the decodable fields of `stored`, or None if `stored` is invalid."""
    try:
        merged = _merge(spec, stored.content if stored.is_json else _POD_SPEC(stored.content), _POD_SPEC)
        for kind in merged.keys() & {"containers", "initContainers"}:
            current = {container["name"]: container for container in spec.get(kind) or ()}
            merged[kind] = [_merge(current.get(old["name"], {}), old, _CONTAINER) for old in merged[kind]]
    except (MalformedProtobuf, LookupError, TypeError, ValueError):
        return None
    return merged


def _merge(current: Mapping[str, Any], stored: Mapping[str, Any], message: _Message) -> dict[str, Any]:
    names = {field.name for field in message.fields.values()}
    kept = {name: value for name, value in current.items() if name not in names}
    return kept | {name: value for name, value in stored.items() if name in names}
