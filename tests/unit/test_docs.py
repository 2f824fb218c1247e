"""Generated pages and files are current, and what the documentation points at exists."""

from __future__ import annotations

import json
import re
from collections import Counter
from collections.abc import Callable
from functools import cache
from pathlib import Path
from typing import Any

import pytest

from etcd_dr.adapters.manual import anchor, sections
from etcd_dr.domain.health.findings.evaluation import codes_of
from rows import rows
from scenarios.documented_json import examples
from tools import alerts_page, answers_page, chart_checks, chart_schema, commands_page, errors_page
from tools.answer_keys import MEANINGS
from tools.answers_page import EVIDENCE
from tools.chart_values_page import README, readme

ROOT = Path(__file__).parents[2]
PAGES = sorted(
    page for folder in ("", "docs/**/", "charts/**/", "deploy/**/", "tests/**/") for page in ROOT.glob(f"{folder}*.md")
)
LINK = re.compile(r"""\]\(([^)\s]+)\)|(?:src|srcset|href)="([^"\s]+)""")
CODE = re.compile(r"^ *```.*?^ *```|`[^`\n]+`", re.DOTALL | re.MULTILINE)


GENERATED = {
    "commands": (commands_page.PAGE, commands_page.page),
    "answers": (answers_page.PAGE, answers_page.page),
    "exit statuses": (errors_page.PAGE, errors_page.page),
    "alerts": (alerts_page.PAGE, alerts_page.page),
    "the chart's schema": (chart_schema.SCHEMA, chart_schema.schema_text),
    "the chart's checks": (chart_checks.CHECKS, chart_checks.checks_text),
    "the chart's values": (README, lambda: readme(README.read_text(encoding="utf-8"))),
}


@rows("file, generate", GENERATED)
def test_generated_file_is_current(file: Path, generate: Callable[[], str]) -> None:
    """After a change: make pages, or make chart."""
    assert file.read_text(encoding="utf-8") == generate()


def links(page: Path) -> list[str]:
    """Return where the links and pictures of a page lead, but addresses."""
    found = ["".join(link) for link in LINK.findall(CODE.sub("", page.read_text(encoding="utf-8")))]
    return [link for link in found if not re.match(r"\w+:", link)]


@cache
def places(page: Path) -> set[str]:
    """Return what links to the headings of a page end with; of several equal ones the later are numbered."""
    seen = Counter[str]()
    found = set()
    for section in sections("", page.read_text(encoding="utf-8")):
        place = anchor(section.title)
        found.add(f"{place}-{seen[place]}" if seen[place] else place)
        seen[place] += 1
    return found


def leads_somewhere(page: Path, link: str) -> bool:
    path, _, place = link.partition("#")
    target = (page.parent / path).resolve() if path else page
    return target.exists() and (not place or place in places(target))


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_every_link_leads_somewhere(page: Path) -> None:
    """To a file, a picture or a heading: a person who follows a runbook at night must not meet a missing page."""
    assert [link for link in links(page) if not leads_somewhere(page, link)] == []


def test_list_of_alerts_is_that_of_the_rules() -> None:
    """Whoever comes with the name of an alert finds its page, and no page is an orphan."""
    runbooks = {page.name for page in (ROOT / "docs" / "runbooks").glob("*.md")} - {"README.md"}

    assert alerts_page.page().count("| `EtcdDR") == alerts_page.RULES.read_text(encoding="utf-8").count("- alert: ")
    assert runbooks == {Path(link).name for link in links(alerts_page.PAGE) if "runbooks" in link}


def test_every_meaning_is_of_a_key_that_is_promised() -> None:
    """A row about a key that no answer has would send its reader searching."""
    answers = examples(with_objects=True)

    for name, meanings in MEANINGS.items():
        assert [key for key in meanings if not has_key(answers[name], key.split("."))] == [], name


def test_every_evidence_is_of_a_code_that_exists() -> None:
    """As `doctor --explain` and docs/reference/findings.md have them."""
    assert json.loads(EVIDENCE.read_text(encoding="utf-8")).keys() <= codes_of().keys()


def has_key(answer: Any, path: list[str]) -> bool:
    if not path:
        return True
    within = answer[0] if isinstance(answer, list) else answer
    return path[0] in within and has_key(within[path[0]], path[1:])
