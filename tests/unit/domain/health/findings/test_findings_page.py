"""What the documentation says of findings is what the rules say: every code, severity, threshold and runbook."""

from __future__ import annotations

import re
from dataclasses import fields
from importlib import import_module
from pkgutil import iter_modules

from etcd_dr.domain.health import findings
from etcd_dr.domain.health.doctor import LEGACY_CODES
from etcd_dr.domain.health.findings.evaluation import RULES, finding_codes
from etcd_dr.domain.health.findings.rule import Rule
from etcd_dr.domain.thresholds import Thresholds
from tools.findings_page import PAGE, RELEASES_PAGE, render_page, render_releases_page

TEXT = PAGE.read_text(encoding="utf-8")
DOCS = PAGE.parents[1]
ROW = re.compile(r"^\| `([a-z]+\.[a-z0-9_]+)` \| ([a-z, ]+) \| (.+) \| (.+) \|$", re.MULTILINE)


def test_page_is_made_from_the_rules() -> None:
    """After a change of the rules: make pages"""
    assert render_page() == TEXT
    assert render_releases_page() == RELEASES_PAGE.read_text(encoding="utf-8")


def test_every_code_has_exactly_one_row_and_every_runbook_that_is_linked_is_there() -> None:
    linked = set(re.findall(r"\(\.\./(runbooks/[a-z-]+\.md)\)", TEXT))

    assert sorted(code for code, *_ in ROW.findall(TEXT)) == sorted(finding_codes())
    assert linked
    assert all((DOCS / path).is_file() for path in linked)


def test_one_code_means_one_thing() -> None:
    """`--explain` does not ask for the platform, so rules that share a code share its words."""
    codes = [*{code for rules in RULES.values() for rule in rules for code in rule.codes}, *LEGACY_CODES]

    assert len(codes) == len(finding_codes())


def test_every_rule_is_run() -> None:
    """A rule whose file is not listed for what it judges would find nothing."""
    files = [import_module(f"{findings.__name__}.{file.name}") for file in iter_modules(findings.__path__)]
    written = {id(rule): rule for file in files for rule in vars(file).values() if isinstance(rule, Rule)}
    run = {id(rule) for rules in RULES.values() for rule in rules}

    assert [rule.codes for number, rule in written.items() if number not in run] == []


def test_every_threshold_is_documented_with_its_default() -> None:
    """A number in the page that is not the code's would be a lie."""
    page = (DOCS / "reference" / "health-thresholds.md").read_text()
    rows = re.findall(r"^\| `(\w+)` \| ([0-9.]+) \|", page, re.MULTILINE)
    documented = {name: float(value) for name, value in rows}

    assert documented == {field.name: float(getattr(Thresholds(), field.name)) for field in fields(Thresholds)}
