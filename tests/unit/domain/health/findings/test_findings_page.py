"""The documented finding codes, severities, thresholds and runbooks match the rules."""

from __future__ import annotations

import re
from dataclasses import fields
from importlib import import_module
from pkgutil import walk_packages

from etcd_dr import domain
from etcd_dr.domain.health.findings.evaluation import RULES, finding_codes
from etcd_dr.domain.health.findings.rule import Rule
from etcd_dr.domain.health.readiness_facts import ReadinessFacts
from etcd_dr.domain.talos.findings.legacy_codes import LEGACY_CODES
from etcd_dr.domain.thresholds import Thresholds
from tools.findings_page import (
    PAGE,
    READINESS_PAGE,
    RELEASES_PAGE,
    render_page,
    render_readiness_page,
    render_releases_page,
)

TEXT = PAGE.read_text(encoding="utf-8")
DOCS = PAGE.parents[1]
ROW = re.compile(r"^\| `([a-z]+\.[a-z0-9_]+)` \| ([a-z, ]+) \| (.+) \| (.+) \|$", re.MULTILINE)


def test_generated_pages_are_up_to_date() -> None:
    """If this test fails, run `make pages`."""
    assert render_page() == TEXT
    assert render_readiness_page() == READINESS_PAGE.read_text(encoding="utf-8")
    assert render_releases_page() == RELEASES_PAGE.read_text(encoding="utf-8")


def test_every_code_is_listed_once_and_every_linked_runbook_exists() -> None:
    linked = set(re.findall(r"\(\.\./(runbooks/[a-z-]+\.md)\)", TEXT))

    assert sorted(code for code, *_ in ROW.findall(TEXT)) == sorted(finding_codes())
    assert linked
    assert all((DOCS / path).is_file() for path in linked)


def test_each_code_has_one_definition() -> None:
    """`--explain` takes no platform, so rules that share a code must share its description."""
    explained = [rule for subject, rules in RULES.items() if subject is not ReadinessFacts for rule in rules]
    codes = [*{code for rule in explained for code in rule.codes}, *LEGACY_CODES]

    assert len(codes) == len(finding_codes())


def test_every_rule_is_registered() -> None:
    """A rule never runs unless its module is listed for the rule's subject."""
    names = [module.name for module in walk_packages(domain.__path__, f"{domain.__name__}.")]
    modules = [import_module(name) for name in names if "findings" in name.split(".")]
    defined = {id(rule): rule for module in modules for rule in vars(module).values() if isinstance(rule, Rule)}
    registered = {id(rule) for rules in RULES.values() for rule in rules}

    assert [rule.codes for rule_id, rule in defined.items() if rule_id not in registered] == []


def test_every_threshold_is_documented_with_its_default() -> None:
    page = (DOCS / "reference" / "health-thresholds.md").read_text()
    rows = re.findall(r"^\| `(\w+)` \| ([0-9.]+) \|", page, re.MULTILINE)
    documented = {name: float(value) for name, value in rows}

    assert documented == {field.name: float(getattr(Thresholds(), field.name)) for field in fields(Thresholds)}
