"""The former configuration keys work wherever the current keys do, and the JSON output keeps them."""

from __future__ import annotations

import json
from copy import deepcopy
from dataclasses import dataclass
from itertools import permutations, product
from pathlib import Path
from typing import Any

import pytest
import yaml

from builders.command_line import CommandLine
from etcd_dr.config.layers import resolve_target
from etcd_dr.config.load import parse_config
from etcd_dr.config.model import Config
from etcd_dr.errors import ConfigError
from etcd_dr.renamed import SETTINGS

RELEASED = yaml.safe_load(Path(__file__).with_name("released_configurations.yaml").read_text(encoding="utf-8"))
STORES = "stores: [{name: own, directory: {path: /own}}, {name: theirs, directory: {path: /theirs}}]\n"
ETCD = "etcd: {endpoints: ['https://m1:2379']}"
EVERY_KEY = yaml.safe_load(f"""
{STORES}
clusters:
  - name: prod
    store: own
    {ETCD}
    change_log: {{retention: 9d}}
    control_plane: {{platform: pods, pods: {{statefulset: a/b, job_threshold_bytes: 9, utility_image: tools}}}}
    control_plane_files: {{encryption_config: /keys.yaml}}
    external_backups: {{store: theirs, limit: 9}}
    maintenance: {{defragment: when-needed}}
    mass_deletion: {{threshold_percent: 9, alert_duration: 9d}}
    objectives: {{rpo_target_ratio: 0.9}}
    snapshot: {{plaintext_names: true}}
kubernetes: {{snapshot_history_limit: 9, leases: {{claim_ttl: 9m}}}}
notifications: [{{name: prod, url: 'https://chat.example/hook', pending_period: 9m}}]
operator: {{catalog_interval: 9m}}
status_page: {{enabled: true}}
""")
"""A configuration that sets every renamed key to a value other than its default. Each list entry is named prod."""
FORMER_NAMES = {current: former for keys in SETTINGS.values() for former, current in keys.items()}


@dataclass(frozen=True)
class Row:
    """A row of the table of renamed settings."""

    section: str
    former: str
    current: str

    @property
    def path(self) -> tuple[str, ...]:
        """The path of the setting in EVERY_KEY."""
        return (*filter(None, self.section.replace("[]", ".prod").split(".")), self.current)

    @property
    def spellings(self) -> list[tuple[str, ...]]:
        """The path with every combination of former and current keys. The last spelling has only former keys."""
        return list(product(*(dict.fromkeys((key, FORMER_NAMES.get(key, key))) for key in self.path)))

    @property
    def value(self) -> Any:
        return parent_of(EVERY_KEY, self.path)[self.current]

    def document(self, spelling: tuple[str, ...], value: object) -> dict[str, Any]:
        """Return EVERY_KEY with this setting's path in another spelling, and with another value."""
        document: dict[str, Any] = deepcopy(EVERY_KEY)
        parent_of(document, self.path)[self.current] = value
        for length, (key, written) in enumerate(zip(self.path, spelling, strict=True), start=1):
            if key != written:
                parent = parent_of(document, spelling[:length])
                parent[written] = parent.pop(key)
        return document


ROWS = [Row(section, former, current) for section, keys in SETTINGS.items() for former, current in keys.items()]
every_row = pytest.mark.parametrize("row", ROWS, ids=lambda row: ".".join(row.path))


def parent_of(document: Any, path: tuple[str, ...]) -> Any:
    for key in path[:-1]:
        document = document[0] if isinstance(document, list) else document[key]
    return document


def variable(path: tuple[str, ...]) -> str:
    return f"ETCD_DR_{'__'.join(path).upper()}"


def load(document: dict[str, Any] | str, environment: dict[str, str] | None = None) -> Config:
    text = document if isinstance(document, str) else json.dumps(document)
    return parse_config(text, environment or {}, subject="etcd-dr.yaml")


def load_error(document: dict[str, Any] | str, environment: dict[str, str] | None = None) -> ConfigError:
    with pytest.raises(ConfigError) as raised:
        load(document, environment)
    return raised.value


def command_line(directory: Path, document: dict[str, Any]) -> CommandLine:
    (directory / "etcd-dr.yaml").write_text(yaml.safe_dump(document, sort_keys=False))
    return CommandLine(directory)


@every_row
def test_model_has_only_the_current_key(row: Row) -> None:
    section = Config.section_at([key for key in row.path[:-1] if key != "prod"])

    assert section is not None
    assert row.current in section.model_fields
    assert row.former not in section.model_fields


@every_row
def test_file_and_helm_values_accept_every_spelling(row: Row) -> None:
    expected = load(EVERY_KEY).model_dump()

    for spelling in row.spellings:
        document = row.document(spelling, row.value)
        assert load(document).model_dump() == expected
        assert load({"config": document}).model_dump() == expected
        assert load({"backup": {"config": document}}).model_dump() == expected


@every_row
def test_variable_overrides_the_file_in_every_spelling(row: Row) -> None:
    expected = load(EVERY_KEY)

    for in_file, in_variable in product(row.spellings, repeat=2):
        environment = {variable(in_variable): json.dumps(row.value)}
        assert load(row.document(in_file, ["in", "valid"]), environment) == expected


@every_row
def test_both_names_in_a_file_are_an_error(row: Row, tmp_path: Path) -> None:
    document = deepcopy(EVERY_KEY)
    parent_of(document, row.path)[row.former] = deepcopy(row.value)

    result = command_line(tmp_path, document)("config", "check", "-o", "json")

    file = tmp_path / "etcd-dr.yaml"
    lines = {line.split()[0]: number for number, line in enumerate(file.read_text().splitlines(), start=1)}
    assert result.status == 78
    assert result.error["subject"] == str(file)
    assert result.error["message"] == (
        f"line {lines[f'{row.former}:']}: {row.former!r} is the former name of {row.current!r}, which is also set on "
        f"line {lines[f'{row.current}:']}"
    )


@every_row
def test_both_names_in_the_environment_are_an_error(row: Row) -> None:
    for first, second in permutations(map(variable, row.spellings), 2):
        error = load_error(EVERY_KEY, dict.fromkeys((first, second), json.dumps(row.value)))

        assert error.message.startswith(f"{first} and {second} ")


@every_row
def test_error_about_a_value_quotes_the_key_as_written(row: Row) -> None:
    for in_file, in_variable in product(row.spellings, repeat=2):
        file_error = load_error(row.document(in_file, ["in", "valid"]))
        variable_error = load_error(row.document(in_file, row.value), {variable(in_variable): "[in, valid]"})

        assert file_error.message.startswith(f"invalid configuration: {'.'.join(in_file)}: ")
        assert variable_error.message.startswith(f"invalid configuration: {'.'.join(in_variable)}: ")


@every_row
def test_typo_of_either_name_suggests_the_current_name(row: Row) -> None:
    for name in (row.former, row.current):
        error = load_error(row.document((*row.path[:-1], name + name[-1]), row.value))

        assert error.message.endswith(f"(did you mean {row.current}?)")


@every_row
def test_config_show_prints_the_current_key_and_keeps_the_former_key_in_json(row: Row, tmp_path: Path) -> None:
    cli = command_line(tmp_path, EVERY_KEY)
    for spelling in (row.path, row.spellings[-1]):
        environment = {variable(spelling): json.dumps(row.value)}

        text = cli("config", "show", environment=environment).out
        settings = cli("config", "show", "-o", "json", environment=environment).document["settings"]

        keys = [setting["key"] for setting in settings if setting["from"] == variable(spelling)]
        assert keys
        assert all(key.startswith(".".join(row.spellings[-1])) for key in keys)
        assert f"\n{'.'.join(row.path)}" in text
        assert f"\n{'.'.join(row.spellings[-1])}" not in text


@pytest.mark.parametrize(
    "clusters",
    [
        pytest.param("{name: prod, CLUSTER, tripwire: {hold: HOLD}}", id="one entry in place of the list"),
        pytest.param("{prod: {CLUSTER, tripwire: {hold: HOLD}}}", id="entries by name"),
        pytest.param("[{name: prod, CLUSTER, tripwire: [{hold: HOLD}]}]", id="list in place of the section"),
        pytest.param("[{name: prod, CLUSTER, <<: {tripwire: {hold: HOLD}}}]", id="merge key"),
        pytest.param(
            "[{name: lab, CLUSTER, tripwire: &shared {hold: HOLD}}, {name: prod, CLUSTER, tripwire: *shared}]",
            id="alias",
        ),
    ],
)
def test_former_keys_work_in_every_notation(clusters: str) -> None:
    text = f"{STORES}clusters: {clusters.replace('CLUSTER', f'store: own, {ETCD}')}"

    assert load(text.replace("HOLD", "9d")).clusters[-1].mass_deletion.alert_duration.days == 9
    assert "clusters.prod.tripwire.hold: " in load_error(text.replace("HOLD", "never")).message


@pytest.mark.parametrize("name", ["watch", "changes", "maintenance"])
def test_names_and_labels_that_equal_a_renamed_key_are_unchanged(name: str) -> None:
    text = f"{STORES}clusters: {{{name}: {{store: own, {ETCD}, tripwire: {{}}, labels: {{{name}: a}}}}}}"

    [cluster] = load(text, {variable(("clusters", name, "changes", "keep")): "9d"}).clusters

    assert (cluster.name, cluster.labels, cluster.change_log.retention.days) == (name, {name: "a"}, 9)


def test_variables_can_set_different_keys_of_a_section_under_both_names() -> None:
    environment = {
        "ETCD_DR_CLUSTERS__0__MASS_DELETION__MIN_KEYS": "3",
        "ETCD_DR_CLUSTERS__PROD__TRIPWIRE": "{hold: 3d, fall_percent: 5}",
        "ETCD_DR_CLUSTERS__PROD__TRIPWIRE__THRESHOLD_PERCENT": "3",
    }

    section = load(EVERY_KEY, environment).clusters[0].mass_deletion

    assert (section.min_keys, section.alert_duration.days, section.threshold_percent) == (3, 3, 3)


def test_both_names_in_the_value_of_a_variable_are_an_error() -> None:
    name = "ETCD_DR_CLUSTERS__PROD__CHANGES"

    error = load_error(EVERY_KEY, {name: "{keep: 1d, retention: 2d}"})

    assert error.subject == name
    assert "'keep' is the former name of 'retention'" in error.message


def test_error_in_a_helm_release_quotes_the_value_as_written() -> None:
    text = f"{STORES}clusters: [{{name: prod, store: own, {ETCD}, tripwire: {{threshold_percent: 0}}}}]"

    with pytest.raises(ConfigError, match=r"config\.clusters\[0\]\.tripwire\.threshold_percent: must be greater"):
        parse_config(text, {}, subject="values", is_rendered=True)


def test_kubeadm_value_adds_to_a_section_with_the_former_name() -> None:
    config = f"{{{STORES.strip()}, clusters: [{{name: prod, store: own, companions: {{required: true}}}}]}}"

    files = load(f"kubeadm: true\nconfig: {config}").clusters[0].control_plane_files

    assert (files.kubeadm, files.required) == (True, True)


@pytest.mark.parametrize(
    ("setting", "suggestion"),
    [
        ("fall_percent: 5", "did you mean mass_deletion.threshold_percent?"),
        ("tripwire: {upkeep: {}}", "move this key up to the same level as tripwire"),
    ],
)
def test_misplaced_former_key_is_recognized(setting: str, suggestion: str) -> None:
    error = load_error(f"{STORES}clusters: [{{name: prod, store: own, {ETCD}, {setting}}}]")

    assert error.message.endswith(f"({suggestion})")


def test_utility_image_variable_has_both_names() -> None:
    names = ("ETCD_DR_PODS_KEEPER_IMAGE", "ETCD_DR_PODS_UTILITY_IMAGE")
    options = {"statefulset": "a/b"}

    for name in names:
        pods = resolve_target(load("", {name: "tools"}), options, {name: "tools"}).require_control_plane().pods
        assert pods is not None
        assert pods.utility_image == "tools"
    with pytest.raises(ConfigError, match=" and ".join(names)):
        resolve_target(None, options, dict.fromkeys(names, "tools"))


def test_kit_has_the_current_keys_and_keeps_the_former_keys_in_json(tmp_path: Path) -> None:
    cluster = {
        "name": "prod",
        "store": "own",
        "companions": {"encryption_config": "/keys.yaml"},
        "tripwire": {"hold": "9d"},
    }
    document = {
        "clusters": [cluster | yaml.safe_load(ETCD)],
        "stores": [{"name": "own", "directory": {"path": "store"}}],
        "encryption": {"enabled": False},
    }

    result = command_line(tmp_path, document)("recover", "kit", "create", tmp_path / "kit", "-o", "json")

    [exported] = yaml.safe_load((tmp_path / "kit" / "etcd-dr.yaml").read_text())["clusters"]
    assert result.document["needed"] == [{"setting": "companions.encryption_config", "path": "/keys.yaml"}]
    assert exported["control_plane_files"] == {"encryption_config": "/keys.yaml"}
    assert exported["mass_deletion"] == {"alert_duration": "9d"}


@pytest.mark.parametrize("source", RELEASED)
def test_configuration_from_the_released_manual_gives_the_same_settings(source: str, tmp_path: Path) -> None:
    sample = RELEASED[source]
    cli = command_line(tmp_path, sample["config"])

    result = cli("config", "show", "-o", "json", environment=sample.get("environment"))

    settings = json.loads(result.out.replace(str(tmp_path), "DIRECTORY"))["settings"]
    expected = {key: "(redacted)" if key.endswith(".url") else value for key, value in sample["settings"].items()}
    assert {setting["key"]: setting["value"] for setting in settings} == expected
