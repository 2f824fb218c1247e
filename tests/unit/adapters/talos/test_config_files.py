"""Reading the files and directories in `--machine-config`."""

from __future__ import annotations

import pytest
import yaml

from builders.talos_secrets import TalosSecrets
from etcd_dr.adapters.talos.config_files import read_config_files
from etcd_dr.errors import ConfigError

SECRETS = TalosSecrets()
CONFIG = SECRETS.config()
OTHER_FILES = {
    "worker's configuration": CONFIG.replace(b"controlplane", b"worker"),
    "a patch": b"machine: {type: controlplane}",
    "secrets bundle": b"secrets: {}\ncerts: {}",
    "SOPS": CONFIG + b"sops: {version: 3.9.0}",
    "no `machine` section": b"",
}
BROKEN_FILES = {
    "not valid YAML": CONFIG + b"[",
    "valid certificate": b"machine: {type: controlplane, ca: {crt: YQ==, key: YQ==}}",
    "cluster.ca.crt": SECRETS.config(ca={"crt": "a"}),
    "larger than": b"#" * 4_000_001,
}


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("newline", ["\n", "\r\n"])
def test_file_reads_alike_in_any_encoding(tmp_path, encoding, newline):
    path = tmp_path / "controlplane.yaml"
    path.write_text(f"---\n{CONFIG.decode()}", encoding=encoding, newline=newline)

    [body] = read_config_files([path]).values()

    assert yaml.safe_load(body.decode()) == yaml.safe_load(CONFIG)


@pytest.mark.parametrize("cause", [*OTHER_FILES, *BROKEN_FILES])
def test_error_names_the_cause_without_quoting_secrets(tmp_path, cause):
    path = tmp_path / "file.yaml"
    path.write_bytes((OTHER_FILES | BROKEN_FILES)[cause])

    with pytest.raises(ConfigError) as raised:
        read_config_files([path])

    assert cause in raised.value.message
    assert SECRETS.secretbox not in str(raised.value)


def test_directory_may_have_other_files_but_no_broken_ones(tmp_path):
    for number, body in enumerate(OTHER_FILES.values()):
        (tmp_path / f"{number}.yaml").write_bytes(body)
    with pytest.raises(ConfigError, match="no control-plane configuration"):
        read_config_files([tmp_path])

    (tmp_path / "cp1.YML").write_bytes(CONFIG)
    assert read_config_files([tmp_path]) == {str(tmp_path / "cp1.YML"): CONFIG}

    (tmp_path / "cp2.yaml").write_bytes(BROKEN_FILES["not valid YAML"])
    with pytest.raises(ConfigError, match="cp2"):
        read_config_files([tmp_path])


def resource(spec: object, resource_id: str = "v1alpha1") -> dict[str, object]:
    return {
        "node": "10.0.0.1",
        "metadata": {"type": "MachineConfigs.config.talos.dev", "id": resource_id},
        "spec": spec,
    }


@pytest.mark.parametrize("spec", [CONFIG.decode(), yaml.safe_load(CONFIG)], ids=["text", "mapping"])
def test_reads_the_active_configuration_from_the_output_of_talosctl_get(tmp_path, spec):
    path = tmp_path / "cp1.yaml"
    path.write_text(yaml.safe_dump_all([resource("machine: {}", "persistent"), resource(spec)]))

    [body] = read_config_files([path]).values()

    assert yaml.safe_load(body) == yaml.safe_load(CONFIG)


def test_rejects_the_output_for_several_nodes(tmp_path):
    path = tmp_path / "all.yaml"
    path.write_text(yaml.safe_dump_all([resource(CONFIG.decode())] * 2))

    with pytest.raises(ConfigError, match="several nodes"):
        read_config_files([path])
