"""Every kind of YAML input has the same limits, and its error names the limit."""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from pathlib import Path

import pytest

import etcd_dr
from etcd_dr.adapters.etcd_settings import EtcdConfigFile, parse_distribution_config
from etcd_dr.adapters.kubeadm.manifest import ManifestUnreadable, read_manifest
from etcd_dr.adapters.kubernetes.encryption import read_encryption_config
from etcd_dr.adapters.kubernetes.login import open_api, open_server
from etcd_dr.adapters.talos.talosconfig import read_talosconfig
from etcd_dr.config.load import load_config, parse_config
from etcd_dr.config.yaml_reader import read_yaml
from etcd_dr.errors import ConfigError


def chain(template: str, *, length: int, aliases: int, first: str = "{a: 1}") -> str:
    """Return values that each contain several aliases of the previous value, in place of ALIASES."""
    lines = [f"v0: &v0 {first}"]
    for number in range(1, length):
        value = template.replace("ALIASES", ", ".join([f"*v{number - 1}"] * aliases))
        lines.append(f"v{number}: &v{number} {value}")
    return "\n".join(lines)


every_excess = pytest.mark.parametrize(
    ("text", "limit"),
    [
        pytest.param(chain("[ALIASES]", length=12, aliases=9), "keys and values", id="aliases"),
        pytest.param(chain("{<<: [ALIASES]}", length=12, aliases=9), "keys and values", id="merge keys"),
        pytest.param(chain("[ALIASES]", length=5, aliases=9, first="x" * 5000), "characters", id="repeated text"),
        pytest.param(chain("[ALIASES]", length=200, aliases=1), "levels deep", id="nested by aliases"),
        pytest.param("".join(" " * depth + "a:\n" for depth in range(200)), "levels deep", id="indentation"),
        pytest.param("a: &a {<<: *a}", "contains the alias", id="cycle"),
        pytest.param("a: !!int 0x" + "f" * 5000, "digits", id="long number"),
    ],
)
READERS: dict[str, Callable[[Path], object]] = {
    "configuration or Helm values": lambda path: load_config(path, {}),
    "variable": lambda path: parse_config("", {"ETCD_DR_LOG": path.read_text()}, subject="test"),
    "talosconfig": read_talosconfig,
    "kubeconfig": lambda path: open_api(kubeconfig=path),
    "kubeconfig of a node": lambda path: open_server("https://127.0.0.1:1", path.read_bytes()),
    "EncryptionConfiguration": read_encryption_config,
    "pod manifest": lambda path: read_manifest(path.read_bytes()),
}


@every_excess
@pytest.mark.parametrize("reader", READERS)
def test_error_names_the_limit(reader: str, text: str, limit: str, tmp_path: Path) -> None:
    path = tmp_path / "input.yaml"
    path.write_text(text)

    with pytest.raises((ConfigError, ManifestUnreadable), match=limit):
        READERS[reader](path)


@every_excess
def test_settings_of_a_node_are_unknown_if_its_file_exceeds_a_limit(text: str, limit: str) -> None:
    assert limit in repr(EtcdConfigFile.parse("etcd.yaml", text.encode()).fault)
    assert parse_distribution_config(text) == {}


def test_no_module_bypasses_the_limits() -> None:
    parses_yaml = re.compile(r"yaml\.(\w*load(_all)?\(|compose|\w*Loader\b)|from yaml import")
    modules = Path(etcd_dr.__file__).parent.rglob("*.py")

    assert [path.name for path in modules if parses_yaml.search(path.read_text("utf-8"))] == ["yaml_loader.py"]


@pytest.mark.parametrize("filler", [" ", "\t", ":", "a"])
def test_rejects_a_very_long_invalid_line(filler: str) -> None:
    """A pattern that takes quadratic time would not finish."""
    with pytest.raises(ValueError, match="line 1"):
        read_yaml("} [" + filler * 500_000 + "x")


def test_reads_a_surrogate_pair_from_json_as_one_character() -> None:
    assert read_yaml(json.dumps({"owner": "\U0001f600"})) == {"owner": "\U0001f600"}


def test_lists_only_the_first_of_many_errors() -> None:
    with pytest.raises(ConfigError, match=r"60 errors.*and 10 more"):
        parse_config("".join(f"key{number}: 1\n" for number in range(60)), {}, subject="test")
