"""Pages of the documentation are found by what a person has at hand: a name, a path, an alert, a question."""

from __future__ import annotations

import re
from functools import cache, partial
from pathlib import Path

import pytest
import yaml

from builders.command_line import CommandLine
from etcd_dr.adapters.manual import Manual
from etcd_dr.errors import FileUnreadable, UsageError
from tools.alerts_page import RULES
from tools.check_links import ROOT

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


def test_link_to_a_page_is_shown_as_a_name_that_the_command_accepts(manual):
    assert "[quorum](runbooks/quorum.md)" in manual.page("reference/alerts").text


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


RELEASED_NAMES = """
    adr alerts another-bucket architecture benchmarks break-glass-kit certificates changes cli coming-from-talos-backup
    companions configuration contents control-planes cost dashboards decisions divergence doctor drills etcd-releases
    exit-statuses findings health high-availability how-it-works image import install json-output kubernetes lost-key
    mass-deletion members metrics new-cluster notifications objectives objects operator pods quorum reader recovery
    releasing replicas report restore retention runbooks security signatures snapshots space status-page store
    stored-format stored-records stores talos talos-recovery upgrades upkeep watching
"""


@pytest.mark.parametrize("name", RELEASED_NAMES.split())
def test_page_name_of_an_earlier_release_is_accepted(name):
    page = installed().page(name)

    assert installed().find(name) == [page]
    assert page.name.rpartition("/")[2] == name
    assert page.text.startswith("# ")
    assert len(page.text.splitlines()) > 2
    assert "\n# " not in re.sub(r"```.*?```", "", page.text, flags=re.DOTALL)


def test_every_former_name_shows_its_target():
    manual = installed()

    for name, target in manual.former_names.items():
        page_name, _, heading = target.partition("#")
        assert manual.page(name).text == manual.page(f"{page_name}/{heading}".rstrip("/")).text, name


@pytest.mark.parametrize("name", ["recovery/the-lock", "recovery.md#the-lock", "docs/recovery.md#the-lock"])
def test_former_section_is_found_on_another_page(name):
    section = installed().page(name)

    assert (section.name, section.page_title) == ("recovery/the-lock", installed().page("resume-a-recovery").title)


def test_keywords_belong_to_existing_pages():
    assert installed().keywords.keys() <= {page.name for page in installed().pages}


def navigation_paths(entry):
    """Return the file paths in an entry of the site's navigation, in order."""
    if isinstance(entry, str):
        return [entry]
    children = entry.values() if isinstance(entry, dict) else entry
    return [path for child in children for path in navigation_paths(child)]


def test_site_navigation_lists_every_page_once():
    navigation = yaml.load((ROOT / "mkdocs.yml").read_text(), yaml.BaseLoader)["nav"]
    files = [file.relative_to(ROOT / "docs").as_posix() for file in (ROOT / "docs").rglob("*.md")]

    assert sorted(navigation_paths(navigation)) == sorted(files)


def test_index_pages_match_the_site_navigation():
    navigation = yaml.load((ROOT / "mkdocs.yml").read_text(), yaml.BaseLoader)["nav"]
    expected = [path for path in navigation_paths(navigation) if not path.endswith("README.md")]

    listed = [f"{page.name}.md" for _, pages in installed().contents() for page in pages]

    assert listed == expected


QUESTIONS = {
    "restore": ["restore"],
    "recovery": ["recvoery"],
    "outage": ["etcd is down", "outage"],
    "how-to/restore-a-cluster": ["all members are gone"],
    "how-to/replace-a-member": ["replace a member"],
    "how-to/schedule-backups": ["schedule backups"],
    "how-to/restore-to-new-machines": ["how do I restore into a new cluster?"],
    "how-to/recover-from-a-lost-key": ["lost key", "i lost the age key"],
    "how-to/restore-objects": ["undelete deployment", "restore a deleted namespace"],
    "concepts/point-in-time-recovery": ["point in time recovery"],
    "how-to/create-a-break-glass-kit": ["break glass"],
    "runbooks/quorum": ["quorum lost"],
    "runbooks/members": ["member does not answer", "learner not promoted", "etcd keeps crashing"],
    "how-to/defragment": ["defragment"],
    "runbooks/space": ["nospace", "etcdserver: mvcc: database space exceeded"],
    "runbooks/certificates": ["x509: certificate has expired or is not yet valid"],
    "runbooks/mass-deletion": ["many keys vanished"],
    "runbooks/snapshots": ["EtcdDRSnapshotStale"],
    "how-to/configure-a-store": ["s3"],
    "reference/store-support": ["minio"],
    "how-to/use-object-lock": ["object lock"],
    "how-to/move-to-another-bucket": ["change the bucket"],
    "concepts/resource-usage": ["what does it cost my etcd?"],
    "reference/permissions": ["iam policy"],
    "concepts/security-model": ["who can read my secrets"],
    "how-to/rotate-the-encryption-key": ["rotate the encryption key"],
    "how-to/set-retention": ["how long are snapshots kept?", "delete old snapshots", "my bucket is full"],
    "how-to/run-drills": ["test a restore"],
    "how-to/install-with-helm": ["install on kubernetes"],
    "getting-started/install": ["air gapped"],
    "concepts/high-availability": ["leader election"],
    "how-to/monitor-external-backups": ["k3s"],
    "how-to/upgrade-etcd": ["upgrade etcd to 3.6"],
    "how-to/roll-back-an-etcd-upgrade": ["roll back an upgrade"],
    "how-to/set-objectives": ["rpo"],
    "how-to/create-a-report": ["audit report"],
    "how-to/set-up-alerts": ["prometheus"],
    "how-to/install-dashboards": ["grafana"],
    "how-to/send-notifications": ["slack"],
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


def test_command_lists_pages_by_section_and_takes_questions_as_they_come(tmp_path: Path) -> None:
    """Somebody whose cluster is down reads the first lines only. An option is a question, too."""
    docs = partial(CommandLine(tmp_path), "docs")

    assert docs().out.startswith("In an outage:\n  outage ")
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
