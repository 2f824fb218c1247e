"""S3 credentials that are read from files and reloaded when the files change.

The files are checked with stat(2) before each request is signed, so a Secret can be rotated without restarting etcd-dr.
Kubernetes updates all files of a Secret at once by replacing one symbolic link. If that happens while the files are
being read, they are read again to avoid mixing old and new credentials.

If a file is missing or invalid at startup, ConfigError is raised. If a file disappears or becomes invalid later, the
last valid credentials remain in use.
"""

from __future__ import annotations

import configparser
import os
import re
import shlex
import threading
from pathlib import Path

from botocore.credentials import Credentials, ReadOnlyCredentials

from etcd_dr.config.stores import S3Section
from etcd_dr.domain.text import as_utf8
from etcd_dr.errors import ConfigError
from etcd_dr.hints import ShellCommand, hint

_ACCESS_NAMES = ("aws_access_key_id", "access_key_id", "accesskey", "access_key")
_SECRET_NAMES = ("aws_secret_access_key", "secret_access_key", "secretkey", "secret_key")
_TOKEN_NAMES = ("aws_session_token", "session_token", "aws_security_token")
_QUOTED_VALUE = re.compile(r"""(["'])(.*?)\1\s*(?:[#;].*)?""")
_COMMENT = re.compile(r"\s[#;].*|^[#;](?:\s.*)?$")
_MAX_READ_ATTEMPTS = 3
_FileVersions = list[tuple[int, ...]]
_Keys = tuple[str, str, str | None]
"""The access key, secret key and optional session token. Never log these values."""


class FileCredentials(Credentials):  # type: ignore[misc]  # botocore has no type annotations
    """S3 credentials that are reloaded when their files change.

    This object also acts as the botocore session's only credential provider, so that environment variables cannot
    override the files.
    """

    METHOD = CANONICAL_NAME = "etcd-dr-files"

    def __init__(self, section: S3Section) -> None:
        self._section = section
        self._mutex = threading.Lock()
        self._file_versions, keys = _read_consistent_keys(section)
        super().__init__(*keys, method=self.METHOD)

    def load(self) -> FileCredentials:
        return self

    def get_frozen_credentials(self) -> ReadOnlyCredentials:
        with self._mutex:
            self._reload_if_changed()
            return super().get_frozen_credentials()

    def _reload_if_changed(self) -> None:
        try:
            if _stat_files(self._section) == self._file_versions:
                return
            self._file_versions, keys = _read_consistent_keys(self._section)
        except (OSError, ConfigError):
            return
        self.access_key, self.secret_key, self.token = keys


def _stat_files(section: S3Section) -> _FileVersions:
    stats = [path.stat() for path in section.credential_paths]
    return [(stat.st_dev, stat.st_ino, stat.st_mtime_ns, stat.st_size) for stat in stats]


def _read_consistent_keys(section: S3Section) -> tuple[_FileVersions, _Keys]:
    try:
        for _ in range(_MAX_READ_ATTEMPTS):
            before = _stat_files(section)
            keys = _read_keys(section)
            if _stat_files(section) == before:
                break
    except (OSError, UnicodeDecodeError) as error:
        reason = error.strerror if isinstance(error, OSError) else "the file is not UTF-8 text"
        paths = [str(path) for path in section.credential_paths]
        raise ConfigError(
            f"cannot read the S3 credentials: {reason}",
            subject=", ".join(paths),
            next_step=hint(
                "Check that the Secret is mounted and readable:",
                ShellCommand(f"ls -lL {shlex.join(paths)}"),
                "If you are running outside the pod, set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY instead.",
            ),
        ) from error
    return before, keys


def _read_keys(section: S3Section) -> _Keys:
    path = section.credentials_file
    if path is None:
        access, secret, *token = [_read_single_value(file) for file in section.credential_paths]
        return access, secret, token[0] if token else None
    profile = section.profile or "default"
    values = _read_profile(path, profile)
    access_key = _first_value(values, _ACCESS_NAMES)
    secret_key = _first_value(values, _SECRET_NAMES)
    if not access_key or not secret_key:
        raise ConfigError(
            f"the credentials file has no access key or no secret key for profile {profile!r}",
            subject=str(path),
            next_step="Add the lines `aws_access_key_id = …` and `aws_secret_access_key = …`, either under "
            f"[{profile}] or outside any section.",
        )
    if re.search(r"[\s#;]", access_key):
        raise ConfigError(
            f"the access key in profile {profile!r} contains whitespace or a comment character",
            subject=str(path),
            next_step="Put only the access key after the equals sign, and move any comment to a separate line.",
        )
    return access_key, secret_key, _first_value(values, _TOKEN_NAMES)


def _first_value(values: dict[str, str], names: tuple[str, ...]) -> str | None:
    return next((values[name] for name in names if values.get(name)), None)


def _read_single_value(path: Path) -> str:
    value = as_utf8(path.read_bytes()).decode().strip().strip("\"'")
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
    return value


def _read_profile(path: Path, profile: str) -> dict[str, str]:
    parser = configparser.RawConfigParser(default_section="\0", strict=False)
    # configparser would append an indented line to the previous value.
    lines = [re.sub(r"^\s*(export\s+)?", "", line) for line in as_utf8(path.read_bytes()).decode().splitlines()]
    try:
        parser.read_string("\n".join(["[\1]", *lines]))
    except configparser.Error as error:
        raise ConfigError(
            "invalid credentials file: expected the format of ~/.aws/credentials, or KEY=value lines",
            subject=str(path),
            next_step="Write the lines `aws_access_key_id = …` and `aws_secret_access_key = …` to the file.",
        ) from error
    section_name = profile if parser.has_section(profile) else "\1"
    return {name: _unquote(value) for name, value in parser.items(section_name)}


def _unquote(value: str) -> str:
    if quoted := _QUOTED_VALUE.fullmatch(value):
        return quoted[2]
    return _COMMENT.sub("", value).strip()


def uses_credential_files(section: S3Section) -> bool:
    """Return whether to use the configured credential files.

    The files normally take precedence over environment variables. However, they are ignored if none of them exists and
    AWS_ACCESS_KEY_ID is set. This lets users run commands with the operator's configuration outside the operator's pod.
    """
    any_file_exists = any(path.exists() for path in section.credential_paths)
    return bool(section.credential_paths) and (any_file_exists or "AWS_ACCESS_KEY_ID" not in os.environ)
