"""The chart accepts the former names of its values and of the keys under `config`."""

from __future__ import annotations

import hashlib
import json
import shutil
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import pytest
import yaml

from etcd_dr.config.former_keys import rename_former_keys
from etcd_dr.config.load import parse_config
from etcd_dr.renamed import HELM_VALUES, SETTINGS
from real.helm_chart import CHART, KUBEADM, RECOMMENDED, RELEASED_VALUES, Chart, Overrides, RenderedChart, manifests

pytestmark = pytest.mark.suite("chart")

PINNED = {"image.tag": "0.0.1"}
EXPOSED_PAGE = {"config.status_page": {"enabled": True, "proxy": {"trusted_addresses": ["10.0.3.0/24"]}}}
FORMER_DEFAULTS = RELEASED_VALUES["default values"]["values"]


def renamed_paths(table: Mapping[str, Mapping[str, str]], root: str = "") -> Iterator[tuple[str, str]]:
    """Yield the former and the current path of each name, in the syntax of `--set`."""
    for section, names in table.items():
        prefix = "".join(f"{part}." for part in (root, section.replace("[]", "[0]")) if part)
        yield from ((prefix + former, prefix + current) for former, current in names.items())


VALUE_PATHS = list(renamed_paths(HELM_VALUES))
SETTING_PATHS = list(renamed_paths(SETTINGS, "config"))
CHANGED_VALUES = {
    "setUserAndGroup": False,
    "statusPage": {"port": 81, "ingress": {"enabled": True, "host": "etcd-dr.example.com"}},
    "podAntiAffinityPreset": "required",
    "metrics.prometheusRule.databaseFullRatio": 0.7,
    "metrics.prometheusRule.sizeAnomalyRatio": 0.3,
    "metrics.prometheusRule.healthCheckStaleMinutes": 20,
    "networkPolicy.statusPageFrom": [{"podSelector": {}}],
}
FORMER_CONFIG = yaml.safe_load("""
page: {enabled: false}
clusters:
  - name: prod
    store: backups
    changes: {keep: 2d}
    companions: {required: false}
    tripwire: {fall_percent: 10, hold: 1h}
    upkeep: {}
    watch: {store: backups, newest: 3}
    control_plane: {platform: pods, pods: {statefulset: a/b, image: etcd-dr, job_from_bytes: 0, keeper_image: busybox}}
    objectives: {rpo_share: 0.9}
    snapshot: {names_in_clear: false}
  - {name: staging, store: backups, changes: {enabled: false}}
stores: [{name: backups, s3: {bucket: backups}}]
kubernetes: {records: 0, leases: {claim_life: 1h}}
notifications: [{name: chat, url: "https://chat.example.com", settle: 1m}]
operator: {catalogue_interval: 5m}
""")
"""Has every former key. The chart renders it, although the operator would reject this combination of features."""


def with_current_names(values: Mapping[str, Any]) -> dict[str, Any]:
    renamed = json.loads(json.dumps(values))
    rename_former_keys(renamed.get("config"))
    for path, names in HELM_VALUES.items():
        section = renamed
        for name in filter(None, path.split(".")):
            section = section.get(name, {})
        section |= {current: section.pop(former) for former, current in names.items() if former in section}
    return json.loads(json.dumps(renamed))  # Converts the loader's keys to plain strings.


def write_values(chart: Chart, values: Mapping[str, Any]) -> Path:
    """Name the file after its contents, because `Chart.render` caches by its arguments."""
    text = yaml.safe_dump(values)
    path = chart.home / f"{hashlib.sha256(text.encode()).hexdigest()}.yaml"
    path.write_text(text, encoding="utf-8")
    return path


def written_config(rendered: RenderedChart) -> dict[str, Any]:
    return yaml.safe_load(rendered.mounted_config(rendered.pod))


def value_at(values: Mapping[str, Any], path: str) -> Any:
    value: Any = values
    for name in path.replace("[0]", ".0").split("."):
        value = value[int(name) if name.isdigit() else name]
    return value


@pytest.mark.parametrize(("former", "current"), VALUE_PATHS)
def test_former_value_has_the_effect_of_the_current_value(chart: Chart, former: str, current: str) -> None:
    rendered = chart.render(KUBEADM, EXPOSED_PAGE | {former: CHANGED_VALUES[current]})

    assert rendered == chart.render(KUBEADM, EXPOSED_PAGE | {current: CHANGED_VALUES[current]})
    assert rendered != chart.render(KUBEADM, EXPOSED_PAGE)


def test_null_removes_the_default_of_a_former_value(chart: Chart) -> None:
    rendered = chart.render(KUBEADM, {"fixedUser": None, "page": {"secretName": None, "ingress": None}})

    assert rendered == chart.render(KUBEADM, {"setUserAndGroup": False})


@pytest.mark.parametrize("changed_name", ["former", "current", "neither"])
def test_both_names_of_a_value_are_an_error_even_if_one_has_the_default(chart: Chart, changed_name: str) -> None:
    overrides = {}
    for former, current in VALUE_PATHS:
        default = value_at(FORMER_DEFAULTS, former)
        overrides[former] = CHANGED_VALUES[current] if changed_name == "former" else default
        overrides[current] = CHANGED_VALUES[current] if changed_name == "current" else default

    error = chart.render_error(KUBEADM, overrides)

    assert [paths for paths in VALUE_PATHS if "{} is the former name of {};".format(*paths) not in error] == []


def test_both_names_are_an_error_in_an_upgrade_without_the_former_defaults(chart: Chart) -> None:
    result = chart.template(KUBEADM, {"fixedUser": True, "setUserAndGroup": False}, "--is-upgrade")

    assert "fixedUser is the former name of setUserAndGroup" in result.stderr


def test_both_names_of_a_configuration_key_are_an_error(chart: Chart) -> None:
    values = with_current_names({"config": FORMER_CONFIG})
    overrides = {former: value_at(values, current) for former, current in SETTING_PATHS}

    error = chart.render_error(write_values(chart, values), overrides)

    assert [paths for paths in SETTING_PATHS if "{} is the former name of {};".format(*paths) not in error] == []


@pytest.mark.parametrize(
    ("has_current_keys", "overrides", "expects_current_keys"),
    [
        pytest.param(False, {}, False, id="former keys"),
        pytest.param(True, {}, True, id="current keys"),
        pytest.param(True, PINNED, False, id="current keys with a tag"),
        pytest.param(True, {"image.digest": "sha256:" + "0" * 64}, False, id="current keys with a digest"),
    ],
)
def test_config_map_has_current_keys_only_if_the_user_wrote_them_and_the_image_is_not_pinned(
    chart: Chart, has_current_keys: bool, overrides: Overrides, expects_current_keys: bool
) -> None:
    former = {"config": FORMER_CONFIG}
    current = with_current_names(former)

    rendered = chart.render(write_values(chart, current if has_current_keys else former), overrides)

    assert written_config(rendered) == (current if expects_current_keys else former)["config"]


def test_settings_that_the_chart_adds_have_the_former_keys_for_a_pinned_image(chart: Chart) -> None:
    rendered = chart.render(RECOMMENDED, EXPOSED_PAGE | PINNED)

    assert rendered.config["clusters"][0]["companions"]["kubeadm"] is True
    assert "ETCD_DR_PAGE__LISTEN" in rendered.env


@pytest.mark.parametrize(
    ("variable", "overrides"), [("ETCD_DR_PAGE__LISTEN", {}), ("ETCD_DR_STATUS_PAGE__LISTEN", PINNED)]
)
def test_chart_does_not_add_the_other_name_of_a_variable(chart: Chart, variable: str, overrides: Overrides) -> None:
    rendered = chart.render(KUBEADM, {**EXPOSED_PAGE, **overrides, "env": {variable: "0.0.0.0:9380"}})

    config = parse_config(yaml.safe_dump(rendered.config), rendered.env, subject="the pod")
    assert config.status_page.listen == "0.0.0.0:9380"


def test_error_for_an_unknown_key_lists_no_former_names(chart: Chart) -> None:
    error = chart.render_error(KUBEADM, {"sprad": "required", "config.clusters[0].tripwrie": {}})

    assert "podAntiAffinityPreset" in error
    assert "mass_deletion" in error
    assert "spread" not in error
    assert "tripwire" not in error


def test_former_names_work_in_a_dependency(chart: Chart) -> None:
    parent = chart.home / "platform"
    shutil.copytree(CHART, parent / "charts" / "etcd-dr")
    dependency = {"name": "etcd-dr", "version": ">=0.0.0-0", "alias": "backup"}
    metadata = {"apiVersion": "v2", "name": "platform", "version": "1.0.0", "dependencies": [dependency]}
    (parent / "Chart.yaml").write_text(yaml.safe_dump(metadata))
    values = yaml.safe_load(KUBEADM.read_text()) | {"fixedUser": False, "page": {"secretName": "token"}}
    (parent / "values.yaml").write_text(yaml.safe_dump({"backup": values}))

    result = chart.run("template", "platform", parent)
    conflict = chart.run("template", "platform", parent, "--set", "backup.setUserAndGroup=true")

    [deployment] = [manifest for manifest in manifests(result.stdout) if manifest["kind"] == "Deployment"]
    pod = deployment["spec"]["template"]["spec"]
    assert "runAsUser" not in pod["securityContext"]
    assert "page" in [volume["name"] for volume in pod["volumes"]]
    assert "fixedUser is the former name of setUserAndGroup" in conflict.stderr


@pytest.mark.parametrize("name", RELEASED_VALUES)
def test_released_values_have_the_effect_of_their_current_names(chart: Chart, name: str) -> None:
    """The image is pinned, so that both ConfigMaps have the same keys."""
    sample = RELEASED_VALUES[name]
    first = RELEASED_VALUES[sample["after"]]["values"] if "after" in sample else {}
    second = sample.get("values", {})

    def render(first: Mapping[str, Any], second: Mapping[str, Any]) -> RenderedChart:
        arguments = ("--values", write_values(chart, second), *sample.get("options", ()))
        return chart.render(write_values(chart, first), PINNED, *arguments)

    rendered = render(first, second)

    assert rendered.config
    assert rendered == render(with_current_names(first), with_current_names(second))
