"""Builds and configures the KMS plugin in kms_plugin.go."""

from __future__ import annotations

import json
import shutil
from collections.abc import Mapping, Sequence
from pathlib import Path

from skips import skip_for_missing_program
from tools.go_modules import build_static


def build_plugin(directory: Path) -> Path:
    if shutil.which("go") is None:
        skip_for_missing_program("the KMS plugin requires Go")
    program = directory / "kms-plugin"
    if not program.exists():
        build_static(directory, str(Path(__file__).with_suffix(".go")), to=program)
    return program


def encryption_config(socket: str, resources_by_version: Mapping[str, Sequence[str]]) -> str:
    """Return an EncryptionConfiguration with one provider for each API version, such as `vault-v2`."""
    entries = []
    for version, resources in resources_by_version.items():
        kms = {"apiVersion": version, "name": f"vault-{version}", "endpoint": f"unix://{socket}", "timeout": "30s"}
        entries.append({"resources": resources, "providers": [{"kms": kms}, {"identity": {}}]})
    return json.dumps(
        {"apiVersion": "apiserver.config.k8s.io/v1", "kind": "EncryptionConfiguration", "resources": entries}
    )
