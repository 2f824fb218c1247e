"""Tests for the error that reports a missing cloud SDK."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from etcd_dr.adapters.stores.extras import requires_extra
from etcd_dr.errors import ConfigError

CLI_WITHOUT_SDKS = """
import sys
sys.modules.update(dict.fromkeys(["azure", "google.api_core", "google.auth", "google.cloud"]))
from etcd_dr.cli import main
main()
"""


@pytest.fixture
def virtual_environment(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    directory = tmp_path / "etcd-dr"
    directory.mkdir()
    monkeypatch.setattr(sys, "prefix", str(directory))
    monkeypatch.setattr(sys, "executable", str(directory / "bin" / "python"))
    return directory


def suggested_command() -> str:
    with pytest.raises(ConfigError) as raised, requires_extra("azure", store="offsite"):
        raise ModuleNotFoundError("azure")
    return raised.value.next_step.splitlines()[-1].strip()


@pytest.mark.parametrize(("url", "extra"), [("az://backups?account=company", "azure"), ("gs://backups", "gcs")])
def test_command_without_the_sdk_names_the_extra_to_install(url: str, extra: str) -> None:
    command = [sys.executable, "-c", CLI_WITHOUT_SDKS, "snapshot", "list", "--store", url]

    result = subprocess.run(command, capture_output=True, text=True, check=False)

    assert result.returncode == 78, result.stderr
    assert f"install 'etcd-dr[{extra}]'" in result.stderr
    assert "Traceback" not in result.stderr


def test_virtual_environment_uses_its_own_pip(virtual_environment: Path) -> None:
    assert suggested_command() == f"{virtual_environment}/bin/python -m pip install 'etcd-dr[azure]'"


def test_read_only_virtual_environment_requires_sudo(
    virtual_environment: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(os, "access", lambda _path, _mode: False)

    assert suggested_command().startswith(f"sudo {virtual_environment}/bin/python ")


def test_pipx_installation_uses_pipx(virtual_environment: Path) -> None:
    (virtual_environment / "pipx_metadata.json").write_text("{}")

    assert suggested_command() == "pipx runpip etcd-dr install 'etcd-dr[azure]'"
