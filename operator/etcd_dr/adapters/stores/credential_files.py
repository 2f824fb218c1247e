"""Store credentials that are read from files and reloaded when the files change.

The files are checked with stat(2) on each use, so a Secret can be rotated without restarting etcd-dr. Kubernetes
updates all files of a Secret at once by replacing one symbolic link. If that happens while the files are being read,
they are read again to avoid mixing old and new credentials.

If a file is missing or invalid at startup, ConfigError is raised. If a file disappears or becomes invalid later, the
last valid credentials remain in use.
"""

from __future__ import annotations

import re
import shlex
import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Generic, TypeVar

from etcd_dr.config.fields import STRAY_CHARACTERS
from etcd_dr.domain.text import as_utf8
from etcd_dr.errors import ConfigError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.input_files import read_input_file

T = TypeVar("T")
_MAX_READ_ATTEMPTS = 3
_ASSIGNMENT = re.compile(r"\A(?:export\s+)?(?:AWS|AZURE)_[A-Z_]+\s*=", re.IGNORECASE)
_STRAY_CHARACTERS = STRAY_CHARACTERS.replace("`", "") + "\u200c\u200d\u200e\u200f\u2060\u00ad\u00ab\u00bb"
"""Characters that pasting can add around a value. A backtick is excluded, because a password can end with one."""
FileVersions = list[tuple[int, ...]]


def file_versions(paths: Sequence[Path]) -> FileVersions:
    """Return a value for each file that changes with the file. The value is empty for a missing or empty file."""
    versions: FileVersions = []
    for path in paths:
        version: tuple[int, ...] = ()
        with suppress(OSError):
            if (stat := path.stat()).st_size:
                version = (stat.st_dev, stat.st_ino, stat.st_mtime_ns, stat.st_ctime_ns, stat.st_size)
        versions.append(version)
    return versions


class CredentialFiles(Generic[T]):
    """A thread-safe cache of the credentials that `load` reads from `paths`.

    `load` must raise ConfigError if the content is invalid. `service` and `variables` appear in error messages.
    `variables` names the environment variables that can replace the files.
    """

    def __init__(self, paths: Sequence[Path], load: Callable[[], T], *, service: str, variables: str) -> None:
        self._paths = paths
        self._load = load
        self._mutex = threading.Lock()
        try:
            self._versions, self._credentials = self._read_consistently()
        except (OSError, UnicodeDecodeError) as error:
            reason = error.strerror if isinstance(error, OSError) else "the file is not UTF-8 text"
            names = [str(path) for path in paths]
            raise ConfigError(
                f"cannot read the {service} credentials: {reason}",
                subject=", ".join(names),
                next_step=hint(
                    "Check that the Secret is mounted and readable:",
                    ShellCommand(f"ls -lL {shlex.join(names)}"),
                    f"If you are running outside the pod, set {variables} instead.",
                ),
            ) from error

    def current(self) -> T:
        """Return the latest valid credentials. The same object is returned until a file changes."""
        with self._mutex:
            with suppress(OSError, UnicodeDecodeError, ConfigError):
                if file_versions(self._paths) != self._versions:
                    self._versions, self._credentials = self._read_consistently()
            return self._credentials

    def _read_consistently(self) -> tuple[FileVersions, T]:
        for _ in range(_MAX_READ_ATTEMPTS):
            versions = file_versions(self._paths)
            credentials = self._load()
            if file_versions(self._paths) == versions:
                break
        return versions, credentials


def should_use_files(paths: Sequence[Path], *, has_environment_credentials: bool) -> bool:
    """Return whether to use the configured credential files.

    The files normally take precedence over environment variables. However, they are ignored if none of them exists and
    the environment has credentials. This lets users run commands with the operator's configuration outside its pod.
    """
    return bool(paths) and (any(path.exists() for path in paths) or not has_environment_credentials)


def read_text(path: Path) -> str:
    """Return the content of a UTF-8 or UTF-16 file, without the byte order mark and surrounding whitespace."""
    return as_utf8(read_input_file(path)).decode().strip()


def strip_stray_characters(text: str) -> str:
    """Remove the whitespace, quotation marks and invisible characters that surround a pasted value."""
    text = text.strip(_STRAY_CHARACTERS)
    return text.strip("`") if text.startswith("`") and text.endswith("`") else text


def extract_value(text: str) -> str:
    """Return a credential without stray characters, and without a leading variable name such as `AWS_NAME=`."""
    return strip_stray_characters(_ASSIGNMENT.sub("", strip_stray_characters(text)))


def raise_if_unprintable(value: str, path: Path) -> None:
    for character in value:
        if not character.isprintable():
            raise ConfigError(
                f"the credential contains an invisible character (U+{ord(character):04X})",
                subject=str(path),
                next_step="Copy the value from its original source again, and save it as plain text.",
            )


def read_single_value(path: Path) -> str:
    value = extract_value(read_text(path))
    if not value or any(character.isspace() for character in value):
        raise ConfigError(
            "the credential file must contain a single value without whitespace"
            if value
            else "the credential file is empty",
            subject=str(path),
            next_step=hint(
                "The file must contain exactly one value. To check the file size without printing the secret, run:",
                ShellCommand(f"wc -c {shlex.quote(str(path))}"),
            ),
        )
    raise_if_unprintable(value, path)
    return value
