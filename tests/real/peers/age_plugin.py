"""An age plugin for tests. It implements the C2SP age-plugin protocol on standard input and output.

The file key is wrapped with XOR, which is not secure. The tests check only that unwrapping requires both the matching
identity and the plugin program.
"""

from __future__ import annotations

import base64
import hashlib
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

_BECH32_CHARSET = "qpzry9x8gf2tvdw0s3jn54khce6mua7l"


@dataclass(frozen=True, slots=True)
class PluginKey:
    """A recipient and its identity, in the format that a plugin prints."""

    recipient: str
    identity: str


def install(directory: Path, name: str, *, secret: bytes = b"0123456789abcdef") -> PluginKey:
    """Install this file as `age-plugin-NAME` in `directory`, and return a key pair that encodes `secret`."""
    program = directory / f"age-plugin-{name}"
    program.write_text(f"#!{sys.executable}\n{Path(__file__).read_text(encoding='utf-8')}", encoding="utf-8")
    program.chmod(0o755)
    return PluginKey(bech32(f"age1{name}", secret), bech32(f"age-plugin-{name}-", secret).upper())


def bech32(prefix: str, data: bytes) -> str:
    """Encode the data as Bech32 (BIP 173). Like age, ignore the length limit."""
    bits = "".join(f"{byte:08b}" for byte in data)
    values = [int(bits[start : start + 5].ljust(5, "0"), 2) for start in range(0, len(bits), 5)]
    expanded_prefix = [ord(letter) >> 5 for letter in prefix] + [0] + [ord(letter) & 31 for letter in prefix]
    checksum = _checksum([*expanded_prefix, *values, *[0] * 6]) ^ 1
    values += [(checksum >> 5 * (5 - index)) & 31 for index in range(6)]
    return f"{prefix}1{''.join(_BECH32_CHARSET[value] for value in values)}"


def _checksum(values: list[int]) -> int:
    checksum = 1
    for value in values:
        top = checksum >> 25
        checksum = (checksum & 0x1FFFFFF) << 5 ^ value
        for index, generator in enumerate((0x3B6A57B2, 0x26508E6D, 0x1EA119FA, 0x3D4233DD, 0x2A1462B3)):
            checksum ^= generator if (top >> index) & 1 else 0
    return checksum


def _decode_secret(key: str) -> bytes:
    values = [_BECH32_CHARSET.index(letter) for letter in key.lower().rpartition("1")[2][:-6]]
    bits = "".join(f"{value:05b}" for value in values)
    return bytes(int(bits[start : start + 8], 2) for start in range(0, len(bits) - 7, 8))


def _xor_with_secret(file_key: bytes, secret: bytes) -> bytes:
    return bytes(a ^ b for a, b in zip(file_key, hashlib.sha256(secret).digest(), strict=False))


def _read_stanzas() -> Iterator[tuple[list[str], bytes]]:
    """Yield the arguments and the body of each stanza from age. A line shorter than 64 characters ends the body."""
    while line := sys.stdin.readline():
        args = line.split()[1:]
        body = ""
        while len(part := sys.stdin.readline().rstrip("\n")) == 64:
            body += part
        body += part
        yield args, base64.b64decode(body + "=" * (-len(body) % 4))


def _write_stanza(*args: str, body: bytes = b"") -> None:
    text = base64.b64encode(body).decode().rstrip("=")
    lines = [text[start : start + 64] for start in range(0, len(text), 64)]
    if not lines or len(lines[-1]) == 64:
        lines.append("")
    sys.stdout.write("\n".join([f"-> {' '.join(args)}", *lines]) + "\n")
    sys.stdout.flush()


def _read_response() -> None:
    next(_read_stanzas())


def main(state_machine: str) -> None:
    """Run the `recipient-v1` or `identity-v1` state machine."""
    keys: list[bytes] = []
    file_keys: list[bytes] = []
    stanzas: list[tuple[str, list[str], bytes]] = []
    for args, body in _read_stanzas():
        if args[0] == "done":
            break
        if args[0] in ("add-recipient", "add-identity"):
            keys.append(_decode_secret(args[1]))
        elif args[0] == "wrap-file-key":
            file_keys.append(body)
        elif args[0] == "recipient-stanza":
            stanzas.append((args[1], args[2:], body))
    if state_machine == "recipient-v1":
        _wrap(file_keys, keys)
    else:
        _unwrap(stanzas, keys)
    _write_stanza("done")


def _key_tag(secret: bytes) -> str:
    return hashlib.sha256(b"mark" + secret).hexdigest()[:8]


def _wrap(file_keys: list[bytes], keys: list[bytes]) -> None:
    for number, file_key in enumerate(file_keys):
        for secret in keys:
            _write_stanza(
                "recipient-stanza",
                str(number),
                "in-software",
                _key_tag(secret),
                body=_xor_with_secret(file_key, secret),
            )
            _read_response()


def _unwrap(stanzas: list[tuple[str, list[str], bytes]], keys: list[bytes]) -> None:
    secrets_by_tag = {_key_tag(secret): secret for secret in keys}
    for number, args, body in stanzas:
        if args[0] == "in-software" and args[1] in secrets_by_tag:
            _write_stanza("file-key", number, body=_xor_with_secret(body, secrets_by_tag[args[1]]))
            _read_response()
            return


if __name__ == "__main__":
    main(sys.argv[1].partition("=")[2])
