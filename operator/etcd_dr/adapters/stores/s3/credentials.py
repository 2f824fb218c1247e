"""S3 credentials that are read from files and reloaded when the files change."""

from __future__ import annotations

import configparser
import os
import re
from pathlib import Path

from botocore.credentials import Credentials, ReadOnlyCredentials

from etcd_dr.adapters.stores.credential_files import (
    CredentialFiles,
    raise_if_unprintable,
    read_single_value,
    read_text,
    should_use_files,
    strip_stray_characters,
)
from etcd_dr.config.stores.s3 import S3Section
from etcd_dr.errors import ConfigError

_ACCESS_NAMES = ("aws_access_key_id", "access_key_id", "accesskey", "access_key")
_SECRET_NAMES = ("aws_secret_access_key", "secret_access_key", "secretkey", "secret_key")
_TOKEN_NAMES = ("aws_session_token", "session_token", "aws_security_token")
_QUOTED_VALUE = re.compile(r"""(["'])(.*?)\1\s*(?:[#;].*)?""")
_COMMENT = re.compile(r"\s[#;].*|^[#;](?:\s.*)?$")
_Keys = tuple[str, str, str | None]
"""The access key, secret key and optional session token. Never log these values."""


class FileCredentials(Credentials):  # type: ignore[misc]  # botocore has no type annotations
    """S3 credentials that are reloaded when their files change.

    This object also acts as the botocore session's only credential provider, so that environment variables cannot
    override the files.
    """

    METHOD = CANONICAL_NAME = "etcd-dr-files"

    def __init__(self, section: S3Section) -> None:
        self._files = CredentialFiles(
            section.credential_paths,
            lambda: _read_keys(section),
            service="S3",
            variables="AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
        )
        super().__init__(*self._files.current(), method=self.METHOD)

    def load(self) -> FileCredentials:
        return self

    def get_frozen_credentials(self) -> ReadOnlyCredentials:
        return ReadOnlyCredentials(*self._files.current())


def _read_keys(section: S3Section) -> _Keys:
    path = section.credentials_file
    if path is None:
        access, secret, *token = [read_single_value(file) for file in section.credential_paths]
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
    session_token = _first_value(values, _TOKEN_NAMES)
    raise_if_unprintable(f"{access_key}{secret_key}{session_token or ''}", path)
    return access_key, secret_key, session_token


def _first_value(values: dict[str, str], names: tuple[str, ...]) -> str | None:
    return next((values[name] for name in names if values.get(name)), None)


def _read_profile(path: Path, profile: str) -> dict[str, str]:
    parser = configparser.RawConfigParser(default_section="\0", strict=False)
    # configparser would append an indented line to the previous value.
    lines = [re.sub(r"^\s*(export\s+)?", "", line) for line in read_text(path).splitlines()]
    try:
        parser.read_string("\n".join(["[\1]", *lines]))
    except configparser.Error as error:
        raise ConfigError(
            "invalid credentials file: expected the format of ~/.aws/credentials, or KEY=value lines",
            subject=str(path),
            next_step="Write the lines `aws_access_key_id = …` and `aws_secret_access_key = …` to the file.",
        ) from error
    section_name = profile if parser.has_section(profile) else "\1"
    return {strip_stray_characters(name): _unquote(value) for name, value in parser.items(section_name)}


def _unquote(value: str) -> str:
    if quoted := _QUOTED_VALUE.fullmatch(value):
        return quoted[2]
    return strip_stray_characters(_COMMENT.sub("", value))


def uses_credential_files(section: S3Section) -> bool:
    return should_use_files(section.credential_paths, has_environment_credentials="AWS_ACCESS_KEY_ID" in os.environ)
