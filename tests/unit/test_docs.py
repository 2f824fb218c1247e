"""Generated pages are current, and the commands, pages, metrics and settings that the manual mentions exist."""

from __future__ import annotations

import ast
import json
import re
import shlex
from collections.abc import Callable, Iterable, Iterator
from functools import cache
from pathlib import Path
from textwrap import dedent
from typing import Any

import click
import pytest
import yaml
from pydantic import ValidationError

from builders.advice import foreign_flags
from builders.command_line import parse_command_line
from builders.file_writes import overwritten_files
from etcd_dr.adapters.manual import Manual
from etcd_dr.cli.command import load_command
from etcd_dr.cli.command_table import COMMANDS, subcommands_of
from etcd_dr.config.cluster import ClusterSection
from etcd_dr.config.model import Config
from etcd_dr.domain.health.findings.evaluation import finding_codes
from etcd_dr.domain.validation_messages import describe_validation_errors
from etcd_dr.errors import UsageError
from etcd_dr.hints import ROOT_SHELL
from scenarios.documented_json import examples
from tools import alerts_page, chart_files, chart_schema, commands_page, errors_page, json_output_page, renamed_page
from tools.chart_values_page import README, render_readme
from tools.check_links import links
from tools.json_key_descriptions import KEY_DESCRIPTIONS
from tools.json_output_page import EVIDENCE

ROOT = Path(__file__).parents[2]


@pytest.mark.parametrize(
    ("file", "generate"),
    [
        pytest.param(commands_page.PAGE, commands_page.render_page, id="commands"),
        pytest.param(json_output_page.PAGE, json_output_page.render_page, id="JSON output"),
        pytest.param(renamed_page.PAGE, renamed_page.render_page, id="former names"),
        pytest.param(errors_page.PAGE, errors_page.render_page, id="exit statuses"),
        pytest.param(alerts_page.PAGE, alerts_page.render_page, id="alerts"),
        pytest.param(chart_schema.SCHEMA, chart_schema.schema_text, id="chart schema"),
        pytest.param(chart_files.DEFAULTS, chart_files.defaults_text, id="chart defaults"),
        pytest.param(chart_files.SETTINGS, chart_files.settings_text, id="chart settings"),
        pytest.param(chart_files.RENAMED, chart_files.renamed_text, id="chart former names"),
        pytest.param(chart_files.RECOVERY_CRD, chart_files.recovery_crd_text, id="EtcdRecovery spec"),
        pytest.param(README, lambda: render_readme(README.read_text(encoding="utf-8")), id="chart values"),
    ],
)
def test_generated_file_is_current(file: Path, generate: Callable[[], str]) -> None:
    """To regenerate the files, run `make pages` or `make chart`."""
    assert file.read_text(encoding="utf-8") == generate()


def test_alerts_page_lists_every_alert_and_links_to_every_runbook() -> None:
    runbooks = {page.name for page in (ROOT / "docs" / "runbooks").glob("*.md")} - {"README.md"}

    assert alerts_page.render_page().count("| `EtcdDR") == alerts_page.RULES.read_text(encoding="utf-8").count(
        "- alert: "
    )
    assert runbooks == {Path(link).name for link in links(alerts_page.PAGE) if "runbooks" in link}


def test_every_described_json_key_exists() -> None:
    documents = examples(with_objects=True)

    for name, descriptions in KEY_DESCRIPTIONS.items():
        assert [key for key in descriptions if not has_key(documents[name], key.split("."))] == [], name


def test_evidence_is_documented_only_for_existing_finding_codes() -> None:
    assert json.loads(EVIDENCE.read_text(encoding="utf-8")).keys() <= finding_codes().keys()


def has_key(document: Any, path: list[str]) -> bool:
    if not path:
        return True
    mapping = document[0] if isinstance(document, list) else document
    return path[0] in mapping and has_key(mapping[path[0]], path[1:])


PAGES = sorted([ROOT / "README.md", *(ROOT / "docs").rglob("*.md"), *(ROOT / "charts" / "etcd-dr").glob("*.md")])
RULES = ROOT / "charts" / "etcd-dr" / "files" / "alerts.yaml"
PACKAGE = ROOT / "operator" / "etcd_dr"
SOURCES = sorted(PACKAGE.rglob("*.py"))
USER_FACING_FILES = [file for file in (*PAGES, RULES, *SOURCES) if file.stem != "renamed"]

COMMAND_MENTION = re.compile(
    r"(?:(?P<code>`|\$ )|: |, |\(|^)(?:kubectl )?etcd-dr (?P<words>[^`\n;|()\"\\]+)", re.MULTILINE
)
COMMAND_LINE = re.compile(rf"etcd-dr (?:{'|'.join(subcommands_of(''))})(?![\w:])")
NOT_COMMAND_LINE = re.compile(r"etcd-dr \w+ (\(|\0 \0$)")
"""Matches a regular expression, and a command with a variable subcommand."""
DOCS_COMMAND = re.compile(r"etcd-dr docs (?![A-Z]+\b)([\w/-]+)(?=[\"`,.);{]| \|)")
OPTION = re.compile(r"--[a-z][a-z-]*")
METRIC = re.compile(r"\betcd_dr_[a-z_]+[a-z]\b")
ALERT = re.compile(r"`(EtcdDR\w+)`")
MODULE = re.compile(
    rf"(?<![\w/.-])(?:{'|'.join(path.name for path in PACKAGE.iterdir() if path.is_dir())})/[a-z0-9_/]+\.py\b"
)
DOTTED_KEY = re.compile(r"`([a-z_]+(?:\.[a-z_]+)+)(?:: [^`]*)?`")

SHELL_BLOCK = re.compile(r"```sh\n(.*?)```", re.DOTALL)
RUN_IN_EMPTY_DIRECTORY = ("recovery_page.py", "restore-without-etcd-dr.md")
NOT_SUGGESTIONS = ("basename cat chmod", "Specify a snapshot created by")
INSTALLS_OWN_FILE = re.compile(r"<<END|etcd-dr (completion|config systemd-unit) ")
"""Matches the setup commands whose purpose is to write the configuration, unit or completion script of etcd-dr."""

YAML_BLOCK = re.compile(r"^```yaml\n(.*?)^```", re.DOTALL | re.MULTILINE)
JSON_REFERENCE_PAGES = ("json-output.md", "stored-records.md")
NOT_CONFIG_KEYS = {
    "snapshot.failed",  # an event
    "etcd.yaml.original",  # a file
    "kubernetes.leaderelection",  # a third-party package
    "changes.covered",  # a key in the JSON output
    "drill.moment",  # a key in the JSON output
    "upkeep.json",  # a record
    "etcd.conf.yml",  # a file of Bitnami's chart
    "talos.dev",  # an API group
    "talos.roles",  # a chart value
}
GENERATED_METRIC_SUFFIXES = ("_created", "_bucket", "_sum", "_count")


def command_problem(words: list[str], *, is_code: bool) -> str:
    """Describe an unknown command or option. Return an empty string if the words are valid or may be prose."""
    if not words or not words[0][:1].isalpha() or words[0].isupper():
        return ""
    name = words[0]
    if name not in COMMANDS:
        return f"no command {name}" if is_code else ""
    for subcommand in [*words[1:], ""]:
        if COMMANDS[name].is_runnable and subcommand not in subcommands_of(name):
            break
        if not re.fullmatch(r"[a-z][a-z-]*", subcommand):
            return ""
        name += f" {subcommand}"
        if name not in COMMANDS:
            return f"no command {name}"
    entry = load_command(name)
    flags = {match for word in words for match in OPTION.findall(word) if word.startswith("--")}
    unknown = {flag for flag in flags - {"--help"} if entry.find_option(flag) is None}
    return f"{entry.name} has no {', '.join(sorted(unknown))}" if unknown else ""


@cache
def string_literals(path: Path) -> tuple[str, ...]:
    return tuple(_string_literals(path))


def _string_literals(path: Path) -> Iterator[str]:
    """Yield the strings of a module, except docstrings. A NUL character replaces each f-string placeholder."""
    tree = ast.parse(path.read_text(encoding="utf-8"))
    parts = {part for node in ast.walk(tree) if isinstance(node, ast.JoinedStr) for part in node.values}
    docstrings = {node.value for node in ast.walk(tree) if isinstance(node, ast.Expr)}
    skipped = parts | docstrings
    for node in ast.walk(tree):
        if isinstance(node, ast.JoinedStr):
            yield "".join(part.value if isinstance(part, ast.Constant) else "\0" for part in node.values)
        elif isinstance(node, ast.Constant) and isinstance(node.value, str) and node not in skipped:
            yield node.value


@cache
def usage_error(command: str) -> str:
    """Return the parser's error for a command line, or an empty string if the command line is valid."""
    call = re.split(r" [>#|] |  |; | && |\n", command)[0]
    errors = [_parse_error(shlex.split(call.replace("\0", value))[1:]) for value in ("1", " 1", "")]
    return "" if "" in errors else errors[0]


def _parse_error(arguments: list[str]) -> str:
    words = ["1" if re.fullmatch(r"[A-Z][A-Z-]*|…", word) else word for word in arguments]
    if "--help" in words:
        return ""
    try:
        parse_command_line(*words)
    except click.UsageError as error:
        return error.format_message()
    except UsageError as error:
        return str(error)
    return ""


def find_problems(files: list[Path], check: Callable[[str], Iterable[str]]) -> list[str]:
    """Run `check` on the text of each file, and return the problems with their file paths."""
    return [f"{file.relative_to(ROOT)}: {problem}" for file in files for problem in check(file.read_text())]


def command_problems(text: str) -> Iterator[str]:
    for call in COMMAND_MENTION.finditer(text):
        if problem := command_problem(call["words"].split(), is_code=call["code"] is not None):
            yield problem


def test_parser_accepts_every_suggested_command() -> None:
    """A command that a user pastes during an outage must include all required options."""
    assert usage_error("etcd-dr upgrade check") == "Missing option '--to'."
    errors = {
        (path.name, text): usage_error(text)
        for path in SOURCES
        if "etcd-dr " in path.read_text()
        for text in string_literals(path)
        if COMMAND_LINE.match(text) and not NOT_COMMAND_LINE.match(text)
    }
    assert len(errors) > 100
    assert {location: error for location, error in errors.items() if error} == {}


def test_no_suggested_command_can_overwrite_a_file() -> None:
    """Strings with several lines are scripts that etcd-dr runs itself."""
    violations = [
        (path.name, text)
        for path in SOURCES
        if path.name not in RUN_IN_EMPTY_DIRECTORY
        for text in string_literals(path)
        if "\n" not in text and not text.startswith(NOT_SUGGESTIONS) and overwritten_files(text)
    ]

    assert violations == []


def test_no_command_in_the_manual_can_overwrite_a_file() -> None:
    def overwriting_commands(text: str) -> list[str]:
        lines = "".join(SHELL_BLOCK.findall(text)).splitlines()
        return [line for line in lines if overwritten_files(line) and not INSTALLS_OWN_FILE.search(line)]

    assert (
        find_problems([page for page in PAGES if page.name not in RUN_IN_EMPTY_DIRECTORY], overwriting_commands) == []
    )


def test_recovery_rules_recommend_no_flag_that_only_recover_plan_accepts() -> None:
    """`restore` prints the same texts, and most scenarios call these rules without the CLI."""
    violations = [
        (path.name, flag)
        for path in SOURCES
        if path.parent.name in ("recovery", "nodes", "workloads") and path.parents[1].name == "domain"
        for text in string_literals(path)
        for flag in foreign_flags(text, "restore")
        if load_command("recover plan").find_option(flag)
    ]

    assert violations == []


def test_commands_are_not_embedded_in_sentences() -> None:
    """Only a `ShellCommand` gets the options of the run and a separate line. A mere mention belongs in backticks."""
    embedded = re.compile(rf"(?:[:(]|[a-z];) ?{COMMAND_LINE.pattern}")
    assert embedded.search("Check the cluster: etcd-dr status health")

    violations = [
        (path.name, text)
        for path in SOURCES
        if "etcd-dr " in path.read_text()
        for text in string_literals(path)
        if embedded.search(re.sub("`[^`]*`", "", text))
    ]

    assert violations == []


def test_every_mentioned_command_and_option_exists() -> None:
    assert list(command_problems("`etcd-dr heal`\netcd-dr snapshot verify-external --so")) == [
        "no command heal",
        "snapshot verify-external has no --so",
    ]
    assert find_problems(USER_FACING_FILES, command_problems) == []


def test_root_shell_is_the_only_documented_way_to_run_as_root() -> None:
    """sudo-rs ignores -E, and only a login through su has /usr/local/bin on its PATH on RHEL."""
    unportable = re.compile(r"sudo (?:-E|--preserve-env|(?:-\w+ |env |\w+=\S+ )*(?:etcd-dr|etcdctl|kubectl|helm)\b)")
    packaging = [file for name in ("charts", "deploy") for file in (ROOT / name).rglob("*") if file.is_file()]
    examples = ["sudo -E", "sudo etcd-dr status", "sudo -i etcd-dr status", "sudo KEY=secret etcd-dr status"]

    assert all(unportable.search(example) for example in examples)
    assert find_problems([*USER_FACING_FILES, *packaging], unportable.findall) == []
    assert f"\n{ROOT_SHELL.text}\n" in (ROOT / "docs" / "outage.md").read_text()


def test_every_page_in_a_docs_command_exists() -> None:
    manual = Manual.installed()
    mentioned = {name for file in USER_FACING_FILES for name in DOCS_COMMAND.findall(file.read_text())}

    assert "set-up-node-access" in mentioned
    assert {name for name in mentioned if not manual.page(name).text} == set()  # page() raises for an unknown name


def test_every_mentioned_module_exists() -> None:
    def unknown(text: str) -> list[str]:
        return [name for name in MODULE.findall(text) if not (PACKAGE / name).exists() and not (ROOT / name).exists()]

    assert find_problems([*USER_FACING_FILES, *(ROOT / "tests").rglob("*.py")], unknown) == []


def test_every_mentioned_metric_and_alert_exists() -> None:
    """Another test compares docs/reference/metrics.md with the exported metrics."""
    metrics = set(METRIC.findall((ROOT / "docs" / "reference" / "metrics.md").read_text()))
    alerts = set(re.findall(r"- alert: (\w+)", RULES.read_text()))

    def unknown(text: str) -> set[str]:
        mentioned = {name for name in METRIC.findall(text) if not name.endswith(GENERATED_METRIC_SUFFIXES)}
        return (mentioned - metrics) | (set(ALERT.findall(text)) - alerts)

    assert unknown("etcd_dr_no_such_metric, `EtcdDRNoSuchAlert`") == {"etcd_dr_no_such_metric", "EtcdDRNoSuchAlert"}
    assert find_problems(PAGES, unknown) == []


def config_keys(annotation: Any, name: str = "") -> Iterator[tuple[str, str]]:
    """Yield each key of the configuration with the name of its section."""
    for key, field in getattr(annotation, "model_fields", {}).items():
        yield name, key
        yield from config_keys(field.annotation, key)
    for part in getattr(annotation, "__args__", ()):
        yield from config_keys(part, name)


KEYS = set(config_keys(Config))
SECTIONS = {section for section, _ in KEYS}
CODES = {code for path in SOURCES for code in re.findall(r'"([a-z_]+(?:\.[a-z_]+)+)"', path.read_text())}


def unknown_settings(text: str) -> Iterator[str]:
    for key in DOTTED_KEY.findall(text):
        outer, inner = key.split(".")[:2]
        if outer in SECTIONS and (outer, inner) not in KEYS and key not in CODES | NOT_CONFIG_KEYS:
            yield key


def test_every_mentioned_configuration_key_exists() -> None:
    """A dotted name is treated as a key if it starts with a section name and is not an error, event or finding code."""
    assert list(unknown_settings("`objectives.rpo` and `objectives.no_such_key`")) == ["objectives.no_such_key"]
    pages = [page for page in PAGES if "charts" not in page.parts and page.name not in JSON_REFERENCE_PAGES]
    assert find_problems(pages, unknown_settings) == []


def unknown_keys(text: str) -> Iterator[str]:
    """Yield the unknown keys in a page's configuration examples. Skip other YAML, such as chart values."""
    for block in YAML_BLOCK.findall(text):
        try:
            example = yaml.safe_load(dedent(block))
            models = [
                candidate for candidate in (Config, ClusterSection) if set(example) <= candidate.model_fields.keys()
            ]
            for model in models[:1]:
                model.model_validate(example)
        except ValidationError as error:
            yield from (
                location for location, message in describe_validation_errors(error) if message == "is not a known key"
            )
        except (yaml.YAMLError, TypeError):
            continue


def test_configuration_examples_contain_only_known_keys() -> None:
    """etcd-dr does not start if its configuration has an unknown key."""
    assert list(unknown_keys("```yaml\nobjectives: {no_such_key: 1h}\n```\n"))
    assert find_problems(PAGES, unknown_keys) == []
