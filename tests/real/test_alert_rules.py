"""Checks the chart's alerting rules and dashboards with promtool."""

from __future__ import annotations

import json
import re
from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from alerts import CASES, cases_for
from alerts.case import promtool_test_group
from builders.command_line import CommandLine
from builders.repetition import repeated_statements
from real.alert_rules import PROJECT, chart_rules, dashboard_queries, load_dashboards
from real.programs import run_checked
from tools.dashboards import DASHBOARDS, DIRECTORY, dashboard_text

pytestmark = pytest.mark.suite("quick")
ALERTS = re.findall(r"- alert: (\w+)", (PROJECT / "charts" / "etcd-dr" / "files" / "alerts.yaml").read_text())
GRID_COLUMNS = 24


@dataclass(frozen=True)
class Promtool:
    """Runs promtool and fails the test if it reports an error."""

    program: Path
    directory: Path

    def check_rules(self, rules: list[dict[str, Any]]) -> None:
        run_checked(self.program, "check", "rules", self._write_rules(rules))

    def run_tests(self, rule: dict[str, Any], groups: list[dict[str, Any]], *, interval_minutes: int = 1) -> None:
        rule_file = self._write_rules([rule])
        tests = {"rule_files": [rule_file.name], "evaluation_interval": f"{interval_minutes}m", "tests": groups}
        test_file = self.directory / "tests.json"
        test_file.write_text(json.dumps(tests))
        run_checked(self.program, "test", "rules", test_file)

    def _write_rules(self, rules: list[dict[str, Any]]) -> Path:
        path = self.directory / "rules.json"
        path.write_text(json.dumps({"groups": [{"name": "all", "rules": rules}]}))
        return path


@pytest.fixture
def rules(stock_program: Callable[[str], Path]) -> dict[str, dict[str, Any]]:
    """The chart's default rules by alert name."""
    return {rule["alert"]: rule for group in chart_rules(stock_program("helm"))["groups"] for rule in group["rules"]}


@pytest.fixture
def promtool(stock_program: Callable[[str], Path], tmp_path: Path) -> Promtool:
    return Promtool(stock_program("promtool"), tmp_path)


def test_rules_and_dashboard_queries_are_valid(rules: dict[str, Any], promtool: Promtool) -> None:
    """The queries are wrapped in recording rules so that promtool parses them."""
    recording_rules = [
        {"record": f"dashboard:{index}", "expr": query} for index, (_, query) in enumerate(dashboard_queries())
    ]

    promtool.check_rules([*rules.values(), *recording_rules])

    assert len(recording_rules) > 60


@pytest.mark.suite("monitoring")
@pytest.mark.parametrize("alert", ALERTS)
def test_alert_fires_once_and_only_when_expected(rules: dict[str, Any], promtool: Promtool, alert: str) -> None:
    """Runs the cases in tests/alerts, which also check the alert's labels and text."""
    rule = rules[alert]
    template = "{summary} {description}".format_map(rule["annotations"])
    groups_by_interval = defaultdict(list)
    for case in cases_for(alert):
        for topology in case.topologies:
            group = promtool_test_group(case, topology, severity=rule["labels"]["severity"], template=template)
            groups_by_interval[case.evaluation_interval_minutes].append(group)

    for minutes, groups in groups_by_interval.items():
        promtool.run_tests(rule | {"annotations": {"text": template}}, groups, interval_minutes=minutes)


def test_every_alert_has_a_firing_and_a_non_firing_case() -> None:
    assert {case.alert for case in CASES if case.expected} == set(ALERTS)
    assert {case.alert for case in CASES if not case.expected} == set(ALERTS)


def test_alert_names_are_unique_and_prefixed() -> None:
    """The prefix avoids conflicts with the etcd alerts in kube-prometheus-stack."""
    assert len(set(ALERTS)) == len(ALERTS)
    assert all(name.startswith("EtcdDR") for name in ALERTS)


def test_runbook_command_of_every_alert_prints_a_runbook(rules: dict[str, Any], tmp_path: Path) -> None:
    commands = {rule["annotations"]["runbook_command"] for rule in rules.values()}
    cli = CommandLine(tmp_path, {})

    for command in commands:
        program, *arguments = command.split()
        title = (PROJECT / "docs" / "runbooks" / f"{Path(command).name}.md").read_text().partition("\n")[0]

        assert program == "etcd-dr"
        assert cli(*arguments).out.startswith(f"{title}\n"), command


def test_every_alert_recommends_one_command_and_repeats_nothing(rules: dict[str, Any]) -> None:
    commands = {}
    for alert, rule in rules.items():
        text = "{summary}\n{description}".format_map(rule["annotations"])
        [commands[alert]] = re.findall(r"(?:`|-- )etcd-dr ([a-z ]+?)(?: --| {{|`)", text)
        assert repeated_statements(text) == [], alert

    assert {alert: command for alert, command in commands.items() if command not in ("status", "doctor")} == {
        "EtcdDRQuorumLost": "restore",
        "EtcdDRAlarmActive": "restore",
        "EtcdDRRecoveryFailed": "recover status",
        "EtcdDRRecoveryStuck": "recover status",
    }


def test_every_recommended_command_runs_in_the_pod_or_specifies_the_store(rules: dict[str, Any]) -> None:
    for alert, rule in rules.items():
        [command] = re.findall(r"`([^`]*etcd-dr [^`]*)`", rule["annotations"]["description"])

        assert command.startswith("kubectl -n etcd-dr exec ") or "--store 's3://company-backups/" in command, alert


def test_documented_alertmanager_configuration_is_valid(stock_program: Callable[[str], Path], tmp_path: Path) -> None:
    page = (PROJECT / "docs" / "how-to" / "set-up-alerts.md").read_text()
    [example] = re.findall(r"```yaml\n(route:.*?)```", page, flags=re.DOTALL)
    (tmp_path / "alertmanager.yaml").write_text(example)

    run_checked(stock_program("amtool"), "check-config", tmp_path / "alertmanager.yaml")
    assert set(re.findall(r"EtcdDR\w+", example)) <= set(ALERTS)


def test_alert_expressions_aggregate_every_metric(rules: dict[str, Any]) -> None:
    """Aggregation drops the target labels, so two replicas do not produce duplicate alerts."""
    aggregating = r"(by \([\w, ]+\) \((increase\()?|absent_over_time\(|on \(cluster, instance\) )$"

    for alert, rule in rules.items():
        for metric in re.finditer(r"etcd_dr_\w+", rule["expr"]):
            assert re.search(aggregating, rule["expr"][: metric.start()]), alert


@pytest.mark.parametrize("uid", sorted(DASHBOARDS))
def test_dashboard_can_be_imported_without_changes(uid: str) -> None:
    dashboard = load_dashboards()[uid]

    panels = dashboard["panels"]
    assert dashboard["uid"] == uid
    assert dashboard["title"].startswith("etcd-dr / ")
    assert "id" not in dashboard
    assert [variable["name"] for variable in dashboard["templating"]["list"]] == ["datasource", "cluster"]
    assert all(panel["title"] for panel in panels)
    assert len({panel["id"] for panel in panels}) == len(panels)

    cells = [cell for panel in panels for cell in grid_cells(panel["gridPos"])]
    assert len(set(cells)) == len(cells), "panels overlap"
    assert all(column < GRID_COLUMNS for column, _ in cells)

    datasource = {"type": "prometheus", "uid": "${datasource}"}
    for panel in panels:
        if panel["type"] != "row":
            assert panel["datasource"] == datasource
            assert all(target["datasource"] == datasource for target in panel["targets"])


def grid_cells(position: dict[str, int]) -> list[tuple[int, int]]:
    return [(position["x"] + x, position["y"] + y) for x in range(position["w"]) for y in range(position["h"])]


def test_generated_dashboards_are_up_to_date_and_have_unique_titles() -> None:
    """To change a dashboard, edit tools/dashboards and run `python -m tools.dashboards`."""
    committed = {path.stem: path.read_text() for path in DIRECTORY.glob("*.json")}

    assert committed == {uid: dashboard_text(uid) for uid in DASHBOARDS}
    assert len({dashboard["title"] for dashboard in load_dashboards().values()}) == 4


@pytest.mark.parametrize(
    ("samples", "errors_by_minute"),
    [
        pytest.param("_ _ _ 1 1 1 1 2 2 2", [0, 0, 0, 1, 1, 0, 0, 1, 1, 0], id="first error is counted"),
        pytest.param("7 7 7 _ _ _ _ _ _ _ 7 7", [7, 7, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0], id="scrape gap is not an error"),
    ],
)
def test_errors_panel_shows_new_errors(promtool: Promtool, samples: str, errors_by_minute: list[int]) -> None:
    """`samples` is in promtool's notation, in which `_` is a missing sample."""
    series = 'etcd_dr_job_errors_total{cluster="prod", task="snapshot", code="store.unreachable"}'
    group = {
        "interval": "1m",
        "input_series": [{"series": series, "values": samples}],
        "promql_expr_test": [
            {"expr": "sum(errors) or vector(0)", "eval_time": f"{minute}m", "exp_samples": [{"value": errors}]}
            for minute, errors in enumerate(errors_by_minute)
        ],
    }
    query = next(query for panel, query in dashboard_queries() if panel.endswith(": Errors"))

    promtool.run_tests({"record": "errors", "expr": query}, [group])


def test_dashboard_queries_aggregate_documented_metrics_of_the_selected_clusters() -> None:
    """Aggregation gives one line for two replicas. Only leadership is shown for each pod."""
    page = (PROJECT / "docs" / "reference" / "metrics.md").read_text()
    documented = re.findall(r"^\| `(etcd_dr_\w+)", page, flags=re.MULTILINE)
    known = {name + suffix for name in documented for suffix in ("", "_bucket", "_count", "_sum")}

    for panel, query in dashboard_queries():
        assert set(re.findall(r"etcd_dr_\w+", query)) <= known, panel
        assert re.search(r"\b(max|min|sum) by \(", query), panel
        if not re.search("etcd_dr_notifications_total|etcd_dr_leadership_mode", query):
            assert all('cluster=~".*"' in selector for selector in re.findall(r"etcd_dr_\w+(\{[^}]*\})?", query)), panel
