"""Finds the existing files that a suggested shell command could overwrite.

A command is safe if it refuses to overwrite (`set -C`, `mv -n`), keeps the old file (`mv --backup=numbered`), generates
the name (`mktemp`, `date`), or asks the user for a new name (`NEW-FILE`).
"""

from __future__ import annotations

import re
from collections.abc import Iterator

_WORD = r"""(?:\$\([^)]*\)|[^\s;&|()<>])+"""
_REDIRECTION = re.compile(rf"\s[12&]?>(?P<forced>\|)?(?![>=&,])\s*(?P<file>{_WORD})")
_COPY = re.compile(rf"(?<![\w./-])(?:mv|cp|scp|rsync|tee)(?P<arguments>(?: +{_WORD})+)")
_OUTPUT_OPTION = re.compile(
    r"(?<![\w./-])(?:"
    r"(?:age|curl|iconv|puttygen|sort)(?: [^;&|]*?)? (?:-o|--output)[ =]"
    r"|openssl [^;&|]*?-(?:key)?out "
    r"|tar -?c\w*f "
    r"|dd [^;&|]*?of="
    r"|etcdctl [^;&|]*?snapshot save "
    r"|talosctl [^;&|]*?etcd snapshot "
    r"|etcd-dr snapshot download(?=[^;&|]* --overwrite)[^;&|]*? --to "
    rf")(?P<file>{_WORD})"
)
_KEEPING_OPTIONS = {"-n", "--no-clobber", "--backup=numbered", "--append"}
_SAFE_FILE = re.compile(r"^-$|^/dev/null$|\bNEW-[A-Z]|\$\((?:mktemp|date) ")


def overwritten_files(command: str) -> list[str]:
    """Return the destinations that would be replaced if they exist, including those in a quoted remote command."""
    files = (file.strip("'\"") for file in _destinations(command))
    return [file for file in files if not _SAFE_FILE.search(file)]


def _destinations(command: str) -> Iterator[str]:
    for match in _REDIRECTION.finditer(command):
        if match["forced"] or "set -C" not in command[: match.start()]:
            yield match["file"]
    for match in _COPY.finditer(command):
        arguments = re.findall(_WORD, match["arguments"])
        if _KEEPING_OPTIONS.isdisjoint(arguments):
            yield arguments[-1]
    for match in _OUTPUT_OPTION.finditer(command):
        yield match["file"]
