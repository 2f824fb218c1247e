"""Pages of the documentation are found by what a person has at hand: a name, a path, an alert, a question."""

from __future__ import annotations

import re
from functools import cache, partial
from pathlib import Path

import pytest

from etcd_dr.adapters.manual import NAMED_SECTIONS, PURPOSES, Manual
from etcd_dr.errors import FileUnreadable, UsageError
from scenarios.command_line import CommandLine
from tools.alerts_page import RULES

ALERTS = """# All alerts

| alert | runbook |
| --- | --- |
| `EtcdDRQuorumLost` | [quorum](../runbooks/quorum.md) |
"""
RECOVERY = """# How a recovery runs

Learners are promoted; [the way](../README.md#recover) back, and [quorum](runbooks/quorum.md).

## The journal

Every step is written down.

### Where it lies

| setting | means |
| --- | --- |
| `state_dir` | the directory |

```
## no heading
```

## The lock

One recovery at a time.
"""


installed = cache(Manual.installed)
"""The pages of this checkout."""


@pytest.fixture
def manual(tmp_path: Path) -> Manual:
    quorum = "# Quorum is lost\n\n![the page](../images/page.png)\n"
    pages = {"recovery.md": RECOVERY, "reference/alerts.md": ALERTS, "images/page.png": ""}
    pages |= {"runbooks/README.md": "# Runbooks\n", "runbooks/quorum.md": quorum}
    for name, text in pages.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text)
    return Manual(tmp_path)


def test_pages_come_before_runbooks_with_their_titles(manual: Manual) -> None:
    assert [page.name for page in manual.pages] == ["recovery", "runbooks", "reference/alerts", "runbooks/quorum"]
    assert [page.title for page in manual.pages] == ["How a recovery runs", "Runbooks", "All alerts", "Quorum is lost"]


NAMES = {
    "recovery": ["recovery", "docs/recovery.md"],
    "runbooks": ["docs/runbooks/README.md"],
    "runbooks/quorum": ["quorum", "runbooks/quorum.md", "EtcdDRQuorumLost"],
    "recovery/the-journal": ["recovery/the-journal", "recovery.md#the-journal", "../recovery.md#the-journal"],
}


@pytest.mark.parametrize("name", NAMES)
def test_page_is_found_by_a_name_a_path_a_link_or_an_alert(manual: Manual, name: str) -> None:
    for word in NAMES[name]:
        assert [manual.page(word).name] == [page.name for page in manual.find(word)] == [name]


def test_section_has_all_that_stands_below_its_heading(manual: Manual) -> None:
    section = manual.page("recovery/the-journal")

    assert section.text.startswith("# The journal\n\nEvery step")
    assert "\n## Where it lies\n" in section.text
    assert section.text.endswith("## no heading\n```\n")


def test_question_is_answered_by_a_section_or_by_a_choice(manual: Manual) -> None:
    """Endings and typos do not matter, and what fits equally well is left to the reader."""

    def found(question: str) -> list[str]:
        return sorted(page.name for page in manual.find(question))

    assert found("journal") == found("what are journals?") == found("jurnal") == ["recovery/the-journal"]
    assert found("promoting a learner") == ["recovery"]
    assert found("state_dir") == found("what is state_dir for") == ["recovery/where-it-lies"]
    assert found("the lock of the journal") == ["recovery/the-journal", "recovery/the-lock"]


@pytest.mark.parametrize("word", ["nothing-like-it", "runbooks/nothing", "nosuchpage", "", "of the", "a b c"])
def test_what_no_page_is_about_is_refused(manual: Manual, word: str) -> None:
    """Scripts rely on the status, and a guess would be worse than none."""
    with pytest.raises(UsageError) as raised:
        manual.find(word)

    assert raised.value.next_step.endswith("etcd-dr docs")


def test_link_to_what_does_not_come_along_is_an_address(manual: Manual) -> None:
    """A wheel and an image have the pages alone."""
    assert "[the way](https://github.com/etcd-dr/etcd-dr/blob/main/README.md#recover)" in manual.page("recovery").text
    assert "(runbooks/quorum.md)" in manual.page("recovery").text
    assert "(https://github.com/etcd-dr/etcd-dr/blob/main/docs/images/page.png)" in manual.page("quorum").text


def test_program_that_was_packed_without_its_pages_says_so(tmp_path: Path) -> None:
    """An empty list would look like an answer."""
    with pytest.raises(FileUnreadable) as raised:
        Manual.installed(tmp_path / "lib" / "etcd_dr")

    assert "not installed" in raised.value.message
    assert "wheel" in raised.value.next_step


def test_every_alert_has_its_page() -> None:
    alerts = re.findall(r"- alert: (\w+)", RULES.read_text())

    assert len(alerts) > 30
    assert {installed().page(alert).name.partition("/")[0] for alert in alerts} == {"runbooks"}


@pytest.mark.parametrize("word", NAMED_SECTIONS)
def test_section_is_found_under_the_name_that_it_had_as_a_page(word: str) -> None:
    """Whoever wrote the name down months ago still finds it, and reads no more than that."""
    page = installed().page(word)

    assert page.text.startswith("# ")
    assert len(page.text.splitlines()) > 2
    assert "\n# " not in re.sub(r"```.*?```", "", page.text, flags=re.DOTALL)


QUESTIONS = {
    "restore": ["restore"],
    "recovery": ["all members are gone", "recvoery"],
    "new-cluster": ["how do I restore into a new cluster?"],
    "lost-key": ["lost key", "i lost the age key"],
    "objects": ["undelete deployment", "restore a deleted namespace"],
    "changes": ["point in time recovery"],
    "break-glass-kit": ["break glass"],
    "runbooks/quorum": ["quorum lost"],
    "runbooks/members": ["member does not answer", "learner not promoted", "etcd keeps crashing"],
    "upkeep": ["defragment"],
    "runbooks/space": ["nospace", "etcdserver: mvcc: database space exceeded"],
    "runbooks/certificates": ["x509: certificate has expired or is not yet valid"],
    "runbooks/mass-deletion": ["many keys vanished"],
    "runbooks/snapshots": ["EtcdDRSnapshotStale"],
    "stores": ["s3", "minio"],
    "stores/object-lock": ["object lock"],
    "another-bucket": ["change the bucket"],
    "cost": ["what does it cost my etcd?"],
    "security": ["iam policy", "who can read my secrets", "rotate the encryption key"],
    "retention": ["how long are snapshots kept?", "delete old snapshots", "my bucket is full"],
    "drills": ["test a restore"],
    "install": ["install on kubernetes", "air gapped"],
    "high-availability": ["leader election"],
    "watching": ["k3s"],
    "upgrades": ["upgrade etcd to 3.6", "roll back an upgrade"],
    "objectives": ["rpo"],
    "report": ["audit report"],
    "alerts": ["prometheus"],
    "dashboards": ["grafana"],
    "notifications": ["slack"],
    "reference/cli/snapshot-fetch": ["snapshot fetch"],
    "reference/findings": ["db.near_quota"],
    "reference/metrics": ["etcd_dr_snapshot_failures_in_a_row"],
    "reference/cli/snapshot-prune": ["--keep-last"],
    "reference/configuration": ["objectives.rpo"],
    "reference/exit-statuses": ["exit code"],
    "reference/json-output": ["json output"],
}
"""Pages and sections, with how people ask for them."""


@pytest.mark.parametrize("name", QUESTIONS)
def test_page_is_shown_at_once_or_first_in_a_choice(name: str) -> None:
    assert [each for each in QUESTIONS[name] if not f"{installed().find(each)[0].name}/".startswith(f"{name}/")] == []


def test_command_lists_pages_by_purpose_and_takes_questions_as_they_come(tmp_path: Path) -> None:
    """Somebody whose cluster is down reads the first lines only. An option is a question, too."""
    docs = partial(CommandLine(tmp_path), "docs")

    assert [purpose for purpose, _ in installed().by_purpose()] == list(PURPOSES), "a new page needs a row there"
    assert {name for pages in PURPOSES.values() for name in pages} <= {page.name for page in installed().pages}
    assert docs().out.startswith("Restore and recovery:\n  restore ")
    assert docs("upgrade", "etcd").out == docs("upgrade etcd").out == docs("upgrades").out
    assert "--keep-last" in docs("--keep-last").out
    assert "--store" in docs("--store", "-o", "json").document["text"]
    first, *others = (page["name"] for page in docs("--at", "-o", "json").document["pages"])
    assert (0 < len(others) < 6, f"etcd-dr docs {first}" in docs("--at").out) == (True, True)
    page = docs(first, "-o", "json").document
    assert (page["name"], page["text"]) == (first, docs(first, environment={"PAGER": "false"}).out)


def test_command_reports_words_that_no_page_mentions(tmp_path: Path) -> None:
    docs = partial(CommandLine(tmp_path), "docs")

    assert "no page mentions 'jurnal'" in docs("jurnal").err
    assert "no page mentions 'banana'" in docs("snapshot", "banana").err
    assert docs("banana").status == UsageError.exit_status
    assert [docs(question).err for question in ("adr", "lost key", "EtcdDRQuorumLost", "--keep-last")] == [""] * 4
