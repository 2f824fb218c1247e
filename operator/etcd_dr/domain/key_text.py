"""Extracts private keys from files that an editor, a shell or a password manager has reformatted.

A key's own encoding contains no whitespace, quotes or backslashes, so these characters never belong to the key.
"""

from __future__ import annotations

import re
from contextlib import suppress
from dataclasses import dataclass, field

from etcd_dr.domain.text import as_utf8

_ESCAPED_LINE_BREAK = re.compile(r"(?:\\+r)?\\+n")
_QUOTES_AND_SPACES = " \t\u00a0\u200b\ufeff\"'`\u2018\u2019\u201c\u201d"
_AGE_IDENTITY = re.compile(
    r"AGE-(?:SECRET-KEY-(?:PQ-)?|PLUGIN-[A-Z0-9.+_-]{1,64}?-)1(?:(?!AGE-)[A-Z0-9]){6,}", re.IGNORECASE
)
_SSH_PUBLIC_KEY = re.compile(r"(?:ssh|ecdsa|sk)-\S+ [A-Za-z0-9+/=]+(?: .*)?")
_RECIPIENT_AT_END = re.compile(r"\b(age1[a-z0-9+._-]+)[\s#]*$")
_PEM_KEY = re.compile(r"(-----BEGIN ([A-Z ]*)PRIVATE KEY-----)([^-:]*)(-----END \2PRIVATE KEY-----)")
"""Matches a PEM private key without headers. Only keys with a passphrase have headers."""
_PEM_COLUMNS = 64
_OPENSSH_COLUMNS = 70


@dataclass(frozen=True, slots=True)
class IdentityEntry:
    """An entry of an age identity file, which has not been validated."""

    line_number: int
    text: str = field(repr=False)
    recipient: str = ""
    """The public key in the comment that precedes the identity, if any."""


def decode_key_file(body: bytes) -> str:
    """Return the text of a private key file, repairing its line breaks unless it is already well formed."""
    text = as_utf8(body).decode(errors="replace")
    if b"\0" in body[:2]:  # UTF-16 without a byte order mark
        with suppress(UnicodeDecodeError):
            text = body.decode("utf-16-be" if body[0] == 0 else "utf-16-le")
    text = text.replace("\r\n", "\n")
    if _has_one_key_per_line(text):
        return text
    text = _ESCAPED_LINE_BREAK.sub("\n", text)
    keys = list(_PEM_KEY.finditer(text))
    return _format_pem(keys[0]) if keys else text


def _has_one_key_per_line(text: str) -> bool:
    lines = [line.strip(_QUOTES_AND_SPACES) for line in text.splitlines()]
    entries = [line for line in lines if line and not line.startswith("#")]
    return bool(entries) and all(_AGE_IDENTITY.fullmatch(line) or _SSH_PUBLIC_KEY.fullmatch(line) for line in entries)


def _format_pem(match: re.Match[str]) -> str:
    begin, label, body, end = match.groups()
    body = re.sub(r"[^A-Za-z0-9+/=]", "", body)
    columns = _OPENSSH_COLUMNS if label == "OPENSSH " else _PEM_COLUMNS
    lines = [body[start : start + columns] for start in range(0, len(body), columns)]
    return "\n".join([begin, *lines, end, ""])


def find_identity_entries(text: str) -> list[IdentityEntry]:
    """Return the entries of an age identity file. A line without an identity or a comment is returned as it is.

    If the line breaks were lost, the identity is part of a comment. Such an identity counts if it directly follows its
    public key, or if the file has no other entries. Otherwise, the user has commented it out.
    """
    entries: list[IdentityEntry] = []
    commented_out: list[IdentityEntry] = []
    recipient = ""
    for number, raw_line in enumerate(text.splitlines(), start=1):
        line = raw_line.strip(_QUOTES_AND_SPACES)
        is_comment = line.startswith("#")
        position = 0
        for match in _AGE_IDENTITY.finditer(line):
            joined_recipient = _find_recipient(line[position : match.start()])
            entry = IdentityEntry(number, match[0].upper(), joined_recipient or recipient)
            if "#" in line[: match.start()] and not joined_recipient:
                commented_out.append(entry)
            else:
                entries.append(entry)
            recipient = ""
            position = match.end()
        if line and not is_comment and not position:
            entries.append(IdentityEntry(number, line))
        recipient = (_find_recipient(line[position:]) or recipient) if is_comment else ""
    return entries or commented_out


def _find_recipient(comment: str) -> str:
    match = _RECIPIENT_AT_END.search(comment)
    return match[1] if match else ""
