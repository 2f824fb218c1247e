"""Reads the machine configurations that the user keeps, such as the output of talosctl, talhelper or Terraform."""

from __future__ import annotations

import os
from collections.abc import Iterable
from pathlib import Path

from etcd_dr.adapters.local_files import read_user_file
from etcd_dr.domain.layout import MACHINE_CONFIG_PATH
from etcd_dr.domain.talos.config_documents import NotMachineConfigError, SopsEncryptedError, unwrap_resource
from etcd_dr.domain.talos.machine_config import parse_machine_config
from etcd_dr.domain.talos.secrets import fingerprint_machine_config, read_authority
from etcd_dr.domain.text import as_utf8, format_size
from etcd_dr.errors import ConfigError
from etcd_dr.hints import ShellCommand, hint

_MAX_BYTES = 4_000_000
_HINT = hint(
    "Specify the complete, unencrypted configuration of a control-plane node. If you have only the secrets bundle, "
    "generate a configuration from it, with the cluster's original endpoint, versions and patches:",
    ShellCommand("talosctl gen config --with-secrets secrets.yaml NAME https://ENDPOINT:6443"),
)


def read_config_files(paths: Iterable[Path]) -> dict[str, bytes]:
    """Return the control-plane configurations in the files and directories, by absolute path. Raises ConfigError.

    In a directory, other YAML files are skipped, such as patches and the configurations of workers.
    """
    configs: dict[str, bytes] = {}
    for path in paths:
        is_directory = os.path.isdir(path)  # noqa: PTH112 - Path.is_dir raises for very long names
        bodies = {}
        for file in _yaml_files(path) if is_directory else [path]:
            try:
                bodies[str(file.absolute())] = _read_config(file)
            except ValueError as error:
                if not (is_directory and isinstance(error, NotMachineConfigError)):
                    advice = "Decrypt it with `sops --decrypt`." if isinstance(error, SopsEncryptedError) else _HINT
                    raise ConfigError(str(error), subject=str(file), next_step=advice) from None
        if not bodies:
            raise ConfigError("the directory has no control-plane configuration", subject=str(path), next_step=_HINT)
        configs |= bodies
    return configs


def _yaml_files(directory: Path) -> list[Path]:
    """Return the YAML files in a directory, and those that `snapshot download` has extracted into it."""
    files = [file for file in directory.glob("*") if file.suffix.lower() in (".yaml", ".yml") and file.is_file()]
    return sorted([*files, *directory.glob(f"*{MACHINE_CONFIG_PATH}")])


def _read_config(path: Path) -> bytes:
    body = read_user_file(
        path,
        "the machine configuration",
        error_type=ConfigError,
        limit_bytes=_MAX_BYTES + 1,
        next_step="Check the path in --machine-config and its permissions.",
    )
    if len(body) > _MAX_BYTES:
        raise ValueError(f"the file is larger than {format_size(_MAX_BYTES)}")
    body = unwrap_resource(as_utf8(body))
    if parse_machine_config(body).machine_type not in ("controlplane", "init") or not all(read_authority(body)):
        raise NotMachineConfigError(
            "the file is a patch or a worker's configuration, which lacks the cluster's secrets"
        )
    if not fingerprint_machine_config(str(path), body).authorities:
        raise ValueError("machine.ca does not contain a valid certificate")
    return body
