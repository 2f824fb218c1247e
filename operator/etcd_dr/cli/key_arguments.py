"""Removes keys from the command line before it is parsed, so that no usage error or suggested command repeats them."""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Sequence

from etcd_dr.redaction import REDACTED, contains_key, path_or_redacted
from etcd_dr.renamed import OPTIONS

_PUBLIC_KEY_FLAGS = ("--recipient", "--signer")
_PUBLIC_KEY = re.compile(r"(?:^|[ '\"])(?:age1|AGE1|AAAA|ssh-)")
_KEY_FLAGS = {
    *("--identity", "--signing-key", "--recipients-file", "--show-public-key", *OPTIONS["config keygen"]),
    *("--key", "--key-file", "--cert", "--cert-file"),
    *("--talosconfig", "--kubeconfig", "--pods-kubeconfig", "--encryption-config"),
    *("--password-file", "--token-file"),
    *_PUBLIC_KEY_FLAGS,
}
_FULL_BASE64_LINE = re.compile(r"[A-Za-z0-9+/]{60,76}")


def hide_key_arguments(arguments: Sequence[str]) -> list[str]:
    flags = _KEY_FLAGS | {"-y"} if "keygen" in arguments else _KEY_FLAGS  # Elsewhere, -y means --yes.
    remaining = deque(arguments)
    result = []
    while remaining and remaining[0] != "--":
        word = remaining.popleft()
        flag, separator, value = word.partition("=")
        if flag in flags and separator:
            result.append(f"{flag}={_take_value(flag, value, remaining)}")
        elif flag in flags and remaining:
            result += [flag, _take_value(flag, remaining.popleft(), remaining)]
        else:
            result.append(word)
    return [*result, *remaining]


def _take_value(flag: str, value: str, remaining: deque[str]) -> str:
    if path_or_redacted(value) != REDACTED:
        return value
    # A recognized private key is kept, so that the error can explain the mix-up. It is redacted in the output.
    if flag in _PUBLIC_KEY_FLAGS and (_PUBLIC_KEY.search(value) or contains_key(value)):
        return value
    # Without quotes, the shell passes each line of wrapped base64 as a separate argument.
    while _FULL_BASE64_LINE.fullmatch(value) and remaining and not remaining[0].startswith("-"):
        value = remaining.popleft()
    return REDACTED
