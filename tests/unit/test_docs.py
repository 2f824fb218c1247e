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

from builders.command_line import Stream
from etcd_dr.adapters.manual import Manual
from etcd_dr.cli import program
from etcd_dr.cli.process import Process
from etcd_dr.command_parser import Group
from etcd_dr.commands import ROOT as PROGRAM
from etcd_dr.config.cluster import ClusterSection
from etcd_dr.config.model import Config
from etcd_dr.domain.health.findings.evaluation import finding_codes
from etcd_dr.domain.validation_messages import describe_validation_errors
from etcd_dr.errors import UsageError
from scenarios.documented_json import examples
from tools import alerts_page, chart_checks, chart_schema, commands_page, errors_page, json_output_page
from tools.chart_values_page import README, render_readme
from tools.check_links import links
from tools.json_key_descriptions import KEY_DESCRIPTIONS
from tools.json_output_page import EVIDENCE

ROOT = Path(__file__).parents[2]


@pytest.mark.parametrize(
    ("file", "generate"),
    [
        pytest.param(commands_page.PAGE, commands_page.render_page, id="commands"),
        pytest.param(json_output_page.PAGE, json_output_page.render_page, id="answers"),
        pytest.param(errors_page.PAGE, errors_page.render_page, id="exit statuses"),
        pytest.param(alerts_page.PAGE, alerts_page.render_page, id="alerts"),
        pytest.param(chart_schema.SCHEMA, chart_schema.schema_text, id="the chart's schema"),
        pytest.param(chart_checks.CHECKS, chart_checks.checks_text, id="the chart's checks"),
        pytest.param(README, lambda: render_readme(README.read_text(encoding="utf-8")), id="the chart's values"),
    ],
)
def test_generated_file_is_current(file: Path, generate: Callable[[], str]) -> None:
    """After a change: make pages, or make chart."""
    assert file.read_text(encoding="utf-8") == generate()


def test_list_of_alerts_is_that_of_the_rules() -> None:
    """Whoever comes with the name of an alert finds its page, and no page is an orphan."""
    runbooks = {page.name for page in (ROOT / "docs" / "runbooks").glob("*.md")} - {"README.md"}

    assert alerts_page.render_page().count("| `EtcdDR") == alerts_page.RULES.read_text(encoding="utf-8").count(
        "- alert: "
    )
    assert runbooks == {Path(link).name for link in links(alerts_page.PAGE) if "runbooks" in link}


def test_every_meaning_is_of_a_key_that_is_promised() -> None:
    """A row about a key that no answer has would send its reader searching."""
    answers = examples(with_objects=True)

    for name, meanings in KEY_DESCRIPTIONS.items():
        assert [key for key in meanings if not has_key(answers[name], key.split("."))] == [], name


def test_every_evidence_is_of_a_code_that_exists() -> None:
    assert json.loads(EVIDENCE.read_text(encoding="utf-8")).keys() <= finding_codes().keys()


def has_key(answer: Any, path: list[str]) -> bool:
    if not path:
        return True
    within = answer[0] if isinstance(answer, list) else answer
    return path[0] in within and has_key(within[path[0]], path[1:])


PAGES = sorted([ROOT / "README.md", *(ROOT / "docs").rglob("*.md"), *(ROOT / "charts" / "etcd-dr").glob("*.md")])
RULES = ROOT / "charts" / "etcd-dr" / "files" / "alerts.yaml"
PACKAGE = ROOT / "operator" / "etcd_dr"
SOURCES = sorted(PACKAGE.rglob("*.py"))
TELLERS = [*PAGES, RULES, *SOURCES]

CALL = re.compile(r"(?:(?P<sure>`|\$ )|: |, |\(|^)(?:kubectl )?etcd-dr (?P<words>[^`\n;|()\"\\]+)", re.MULTILINE)
COMMAND_LINE = re.compile(rf"etcd-dr (?:{'|'.join(PROGRAM.subcommands)})(?![\w:])")
NO_COMMAND_LINES = {"etcd-dr request", "etcd-dr recover \0 \0", r"etcd-dr recover (resume|abort) [\w-]+"}
"""A client name, a command with a variable subcommand, and a pattern."""
READ = re.compile(r"etcd-dr docs (?![A-Z]+\b)([\w/-]+)(?=[\"`,.);{]| \|)")
OPTION = re.compile(r"--[a-z][a-z-]*")
METRIC = re.compile(r"\betcd_dr_[a-z_]+[a-z]\b")
ALERT = re.compile(r"`(EtcdDR\w+)`")
MODULE = re.compile(
    rf"(?<![\w/.-])(?:{'|'.join(each.name for each in PACKAGE.iterdir() if each.is_dir())})/[a-z0-9_/]+\.py\b"
)
KEY = re.compile(r"`([a-z_]+(?:\.[a-z_]+)+)(?:: [^`]*)?`")

BLOCK = re.compile(r"^```yaml\n(.*?)^```", re.DOTALL | re.MULTILINE)
NO_KEYS = {"snapshot.failed", "etcd.yaml.original", "kubernetes.leaderelection"}  # an event, a file, somebody's package
OF_RECORDS = ("json-output.md", "stored-records.md")
NO_KEYS |= {"changes.covered", "drill.moment"}  # of answers in JSON
NO_KEYS |= {"upkeep.json"}  # a record
NO_KEYS |= {"etcd.conf.yml"}  # a file of Bitnami's chart
NO_KEYS |= {"talos.dev", "talos.roles"}  # an API group and a chart value
MADE_BY_THE_CLIENT = ("_created", "_bucket", "_sum", "_count")


def wrong_in(words: list[str], *, is_sure: bool) -> str:
    """Return what does not exist in a call; empty: nothing, or it is prose."""
    if not words or not words[0][:1].isalpha() or words[0].isupper():
        return ""
    entry = PROGRAM.subcommands.get(words[0])
    if entry is None:
        return f"no command {words[0]}" if is_sure else ""
    subcommand = "".join(words[1:2])
    if isinstance(entry, Group) and (not entry.handler or subcommand in entry.subcommands):
        if not re.fullmatch(r"[a-z]+", subcommand):
            return ""
        entry = entry.subcommands.get(subcommand)
        if entry is None:
            return f"no command {words[0]} {words[1]}"
    known = {"--help", *(name for param in entry.all_params for name in (*param.opts, *param.secondary_opts))}
    unknown = {match for word in words for match in OPTION.findall(word) if word.startswith("--")} - known
    return f"{entry.name} has no {', '.join(sorted(unknown))}" if unknown else ""


def texts_of(path: Path) -> Iterator[str]:
    """Yield what a module may print, whole texts, with \\0 for each value in them."""
    tree = ast.parse(path.read_text(encoding="utf-8"))
    parts = {part for node in ast.walk(tree) if isinstance(node, ast.JoinedStr) for part in node.values}
    charters = {node.value for node in ast.walk(tree) if isinstance(node, ast.Expr)}
    for node in ast.walk(tree):
        if isinstance(node, ast.JoinedStr):
            yield "".join(each.value if isinstance(each, ast.Constant) else "\0" for each in node.values)
        elif isinstance(node, ast.Constant) and isinstance(node.value, str) and node not in parts | charters:
            yield node.value


@cache
def refusal_of(command: str) -> str:
    """Return what the parser of the program says against a command that can be pasted; empty: it takes it."""
    call = re.split(r" [>#|] |  |; | && |\n", command)[0]
    refusals = [_parsed(shlex.split(call.replace("\0", value))[1:]) for value in ("1", " 1", "")]
    return "" if "" in refusals else refusals[0]


def _parsed(said: list[str]) -> str:
    words = ["1" if re.fullmatch(r"[A-Z][A-Z-]*|…", word) else word for word in said]
    if "--help" in words:
        return ""
    call = program.ProgramCall(Process({}, Stream(), Stream(), Stream(), ()), words)
    try:
        program.parse(call)
    except click.UsageError as error:
        return error.format_message()
    except UsageError as error:
        return str(error)
    return ""


def wrong_names(tellers: list[Path], wrong_of: Callable[[str], Iterable[str]]) -> list[str]:
    """Return what is wrong in these files, each with the file that says it."""
    return [f"{teller.relative_to(ROOT)}: {wrong}" for teller in tellers for wrong in wrong_of(teller.read_text())]


def wrong_calls(text: str) -> Iterator[str]:
    for call in CALL.finditer(text):
        if wrong := wrong_in(call["words"].split(), is_sure=call["sure"] is not None):
            yield wrong


def test_every_command_to_paste_is_taken_by_the_parser() -> None:
    """With all that it asks for: who pastes it at 3 a.m. must not read that an option is missing."""
    assert refusal_of("etcd-dr upgrade check") == "Missing option '--to'."
    found = {
        (path.name, text): refusal_of(text)
        for path in SOURCES
        if "etcd-dr " in path.read_text()
        for text in texts_of(path)
        if COMMAND_LINE.match(text) and text not in NO_COMMAND_LINES
    }
    assert len(found) > 100
    assert {place: refusal for place, refusal in found.items() if refusal} == {}


def test_commands_are_not_embedded_in_sentences() -> None:
    """Only a `ShellCommand` gets the options of the run and a separate line. A mere mention belongs in backticks."""
    embedded = re.compile(rf"(?:[:(]|[a-z];) ?{COMMAND_LINE.pattern}")
    assert embedded.search("Check the cluster: etcd-dr health")

    found = [
        (path.name, text)
        for path in SOURCES
        if "etcd-dr " in path.read_text()
        for text in texts_of(path)
        if embedded.search(re.sub("`[^`]*`", "", text))
    ]

    assert found == []


def test_every_command_that_is_named_exists_with_its_options() -> None:
    """A next step that cannot be pasted is worse than none."""
    assert list(wrong_calls("`etcd-dr heal`\netcd-dr watch --so")) == ["no command heal", "watch has no --so"]
    assert wrong_names(TELLERS, wrong_calls) == []


def test_every_page_that_is_named_for_reading_exists() -> None:
    manual = Manual.installed()
    named = {name for teller in TELLERS for name in READ.findall(teller.read_text())}

    assert "set-up-node-access" in named
    assert {name for name in named if not manual.page(name).text} == set()  # raises for what nobody could read


def test_every_module_that_is_named_exists() -> None:
    def unknown(text: str) -> list[str]:
        return [name for name in MODULE.findall(text) if not (PACKAGE / name).exists() and not (ROOT / name).exists()]

    assert wrong_names([*TELLERS, *(ROOT / "tests").rglob("*.py")], unknown) == []


def test_every_metric_and_alert_that_is_named_exists() -> None:
    """docs/reference/metrics.md is held to what a scrape exposes."""
    metrics = set(METRIC.findall((ROOT / "docs" / "reference" / "metrics.md").read_text()))
    alerts = set(re.findall(r"- alert: (\w+)", RULES.read_text()))

    def unknown(text: str) -> set[str]:
        named = {name for name in METRIC.findall(text) if not name.endswith(MADE_BY_THE_CLIENT)}
        return (named - metrics) | (set(ALERT.findall(text)) - alerts)

    assert unknown("etcd_dr_no_such_metric, `EtcdDRNoSuchAlert`") == {"etcd_dr_no_such_metric", "EtcdDRNoSuchAlert"}
    assert wrong_names(PAGES, unknown) == []


def keys_of(annotation: Any, name: str = "") -> Iterator[tuple[str, str]]:
    """Yield each key of the configuration with the name of its section."""
    for key, field in getattr(annotation, "model_fields", {}).items():
        yield name, key
        yield from keys_of(field.annotation, key)
    for part in getattr(annotation, "__args__", ()):
        yield from keys_of(part, name)


KEYS = set(keys_of(Config))
SECTIONS = {section for section, _ in KEYS}
CODES = {code for path in SOURCES for code in re.findall(r'"([a-z_]+(?:\.[a-z_]+)+)"', path.read_text())}


def unknown_settings(text: str) -> Iterator[str]:
    for key in KEY.findall(text):
        outer, inner = key.split(".")[:2]
        if outer in SECTIONS and (outer, inner) not in KEYS and key not in CODES | NO_KEYS:
            yield key


def test_every_key_of_the_configuration_that_is_named_exists() -> None:
    """`objectives.rpo` and the like; what does not begin with a section, or is a code of ours, is something else."""
    assert list(unknown_settings("`objectives.rpo` and `objectives.no_such_key`")) == ["objectives.no_such_key"]
    pages = [page for page in PAGES if "charts" not in page.parts and page.name not in OF_RECORDS]
    assert wrong_names(pages, unknown_settings) == []


def unknown_keys(text: str) -> Iterator[str]:
    """Yield the unknown keys of a page's examples; one of something else, such as chart values, has none."""
    for block in BLOCK.findall(text):
        try:
            said = yaml.safe_load(dedent(block))
            fitting = [each for each in (Config, ClusterSection) if set(said) <= each.model_fields.keys()]
            for model in fitting[:1]:
                model.model_validate(said)
        except ValidationError as error:
            yield from (place for place, told in describe_validation_errors(error) if told == "is not a known key")
        except (yaml.YAMLError, TypeError):
            continue


def test_every_example_of_the_configuration_has_known_keys() -> None:
    """Unknown keys are refused, so an example with one does not start."""
    assert list(unknown_keys("```yaml\nobjectives: {no_such_key: 1h}\n```\n"))
    assert wrong_names(PAGES, unknown_keys) == []
