"""The options of `etcd-dr snapshot sign` that say where the operator reads its signing key."""

from __future__ import annotations

import re
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol

from etcd_dr.adapters.local_files import translate_file_errors, write_atomically
from etcd_dr.cli.invocation import Invocation
from etcd_dr.cli.kubeconfig import find_kubeconfig
from etcd_dr.config.model import NAMESPACE_PATTERN
from etcd_dr.errors import UsageError
from etcd_dr.input_files import read_input_file

_SECRET_NAME = re.compile(r"[a-z0-9]([-.a-z0-9]{0,251}[a-z0-9])?")
_MAX_KEY_BYTES = 1 << 16
_FILE_HINT = "Specify a file that you can write, and run the command again."


class OperatorKeyLocation(Protocol):
    def check(self) -> None:
        """Check that the key may be written."""

    def read(self) -> bytes:
        """Return the current key file, or nothing."""

    def read_recipients(self) -> frozenset[str]:
        """Return the recipients that the operator encrypts to, or an empty set if they are unknown."""

    def write(self, key_text: str) -> None: ...


@dataclass(frozen=True, slots=True)
class OperatorKeyOptions:
    operator_key: Path | None
    operator_secret: str | None
    kubeconfig: str | None
    kube_context: str | None

    @property
    def is_requested(self) -> bool:
        return self.operator_key is not None or self.operator_secret is not None


@dataclass(frozen=True, slots=True)
class OperatorKeyFile:
    path: Path
    recipients: frozenset[str]

    def __str__(self) -> str:
        return str(self.path)

    def check(self) -> None:
        with translate_file_errors(self.path, next_step=_FILE_HINT):
            if not self.path.parent.is_dir():
                raise UsageError("the directory does not exist", subject=f"--operator-key {self.path}")

    def read(self) -> bytes:
        with translate_file_errors(self.path, next_step=_FILE_HINT):
            return read_input_file(self.path, limit_bytes=_MAX_KEY_BYTES) if self.path.exists() else b""

    def read_recipients(self) -> frozenset[str]:
        return self.recipients

    def write(self, key_text: str) -> None:
        with translate_file_errors(self.path, next_step=_FILE_HINT):
            write_atomically(self.path, key_text.encode())


def open_location(
    invocation: Invocation, options: OperatorKeyOptions, stack: ExitStack, *, configured_recipients: frozenset[str]
) -> OperatorKeyLocation:
    if options.operator_secret is None and options.operator_key is not None:
        return OperatorKeyFile(options.operator_key, configured_recipients)
    namespace, _, name = (options.operator_secret or "").partition("/")
    is_valid = re.fullmatch(NAMESPACE_PATTERN, namespace) and _SECRET_NAME.fullmatch(name)
    if options.operator_key is not None or not is_valid:
        raise UsageError(
            "specify either --operator-secret NAMESPACE/NAME or --operator-key FILE",
            subject="--operator-secret",
            next_step="Use the command that the operator's `etcd-dr status` prints.",
        )
    # The kubernetes library takes a second to load.
    from etcd_dr.adapters.kubernetes.login import open_api
    from etcd_dr.adapters.kubernetes.signing_secret import SigningSecret

    api = open_api(kubeconfig=find_kubeconfig(invocation, options.kubeconfig), context=options.kube_context)
    stack.callback(api.close)
    return SigningSecret(api, namespace, name)
