"""Writes files in the formats of etcd-backup-restore."""

from __future__ import annotations

import hashlib
import json
from base64 import b64encode
from collections.abc import Iterable
from datetime import datetime

from etcd_dr.domain.database import KeyVersion
from fakes.etcd_database import EtcdDatabase


def with_checksum(body: bytes) -> bytes:
    return body + hashlib.sha256(body).digest()


def encode_event(change: KeyVersion, at: datetime) -> dict[str, object]:
    """Like Go, omit zero values."""
    fields = {
        "key": b64encode(change.key).decode(),
        "create_revision": change.create_revision,
        "mod_revision": change.revision,
        "version": change.version,
        "value": b64encode(change.value or b"").decode(),
        "lease": change.lease,
    }
    event = {"kv": {name: value for name, value in fields.items() if value}}
    return {"etcdEvent": {"type": 1, **event} if change.value is None else event, "time": at.isoformat()}


def encode_delta(events: Iterable[object]) -> bytes:
    return with_checksum(json.dumps(list(events), separators=(",", ":")).encode())


def delta_of(database: EtcdDatabase, first: int, last: int, at: datetime) -> bytes:
    records = (record for record in database.records if first <= record.main <= last)
    changes = (
        KeyVersion.parse(record.stored, deleted_at=record.main if record.is_deletion else None) for record in records
    )
    return encode_delta(encode_event(change, at) for change in changes)


def file_name(kind: str, first: int, last: int, at: datetime) -> str:
    return f"{kind}-{first:08}-{last:08}-{int(at.timestamp())}"


def compress_lzw(data: bytes) -> bytes:
    """Compress as Go's compress/lzw does with 8-bit literals in LSB order."""
    clear = 256
    codes = [(clear, 9)]
    table: dict[bytes, int] = {}
    highest = clear + 1
    current = data[:1]
    for value in data[1:]:
        longer = current + bytes([value])
        if longer in table:
            current = longer
            continue
        codes.append((table.get(current, current[0]), highest.bit_length()))
        highest += 1
        table[longer] = highest
        if highest == 4095:
            codes.append((clear, 12))
            table = {}
            highest = clear + 1
        current = bytes([value])
    codes += [(table.get(current, current[0]), highest.bit_length()), (clear + 1, (highest + 1).bit_length())]
    return pack_codes(codes)


def pack_codes(codes: list[tuple[int, int]]) -> bytes:
    """Pack (code, width) pairs, starting at the lowest bit."""
    bits = "".join(f"{code:0{width}b}" for code, width in reversed(codes))
    return int(bits, 2).to_bytes(-(-len(bits) // 8), "little")
