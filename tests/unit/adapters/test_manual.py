"""Finding pages of the manual by name, path, alert or question."""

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

### Its location

| setting | means |
| --- | --- |
| `state_dir` | the directory |

```
## no heading
```

## The lock

One recovery at a time.
"""


installed_manual = cache(Manual.installed)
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


QUERIES_BY_PAGE = {
    "recovery": ["recovery", "docs/recovery.md"],
    "runbooks": ["docs/runbooks/README.md"],
    "runbooks/quorum": ["quorum", "runbooks/quorum.md", "EtcdDRQuorumLost"],
    "recovery/the-journal": ["recovery/the-journal", "recovery.md#the-journal", "../recovery.md#the-journal"],
}


@pytest.mark.parametrize("name", QUERIES_BY_PAGE)
def test_page_is_found_by_a_name_a_path_a_link_or_an_alert(manual: Manual, name: str) -> None:
    for query in QUERIES_BY_PAGE[name]:
        assert [manual.page(query).name] == [page.name for page in manual.find(query)] == [name]


def test_section_includes_its_subsections(manual: Manual) -> None:
    section = manual.page("recovery/the-journal")

    assert section.text.startswith("# The journal\n\nEvery step")
    assert "\n## Its location\n" in section.text
    assert section.text.endswith("## no heading\n```\n")


def test_search_returns_the_best_matching_sections(manual: Manual) -> None:
    """The search tolerates inflections and typos, and returns all equally good matches."""

    def search(question: str) -> list[str]:
        return sorted(page.name for page in manual.find(question))

    assert search("journal") == search("what are journals?") == search("jurnal") == ["recovery/the-journal"]
    assert search("promoting a learner") == ["recovery"]
    assert search("state_dir") == search("what is state_dir for") == ["recovery/its-location"]
    assert search("the lock of the journal") == ["recovery/the-journal", "recovery/the-lock"]


@pytest.mark.parametrize("query", ["nothing-like-it", "runbooks/nothing", "nosuchpage", "", "of the", "a b c"])
def test_query_without_a_match_is_a_usage_error(manual: Manual, query: str) -> None:
    """Scripts rely on the exit status, and an unrelated page would be misleading."""
    with pytest.raises(UsageError) as raised:
        manual.find(query)

    assert raised.value.next_step.endswith("etcd-dr docs")


def test_links_to_unpackaged_files_are_paths_in_the_source_tree(manual: Manual) -> None:
    """The wheel and the image contain only the pages."""
    assert "[the way](README.md#recover)" in manual.page("recovery").text
    assert "(runbooks/quorum.md)" in manual.page("recovery").text
    assert "(docs/images/page.png)" in manual.page("quorum").text


def test_no_page_links_to_the_repository() -> None:
    pages = Manual.installed().pages

    assert [page.name for page in pages if "](https://github.com/etcd-dr" in page.text] == []


def test_link_to_a_page_is_shown_as_a_name_that_the_command_accepts(manual: Manual) -> None:
    assert "[quorum](runbooks/quorum.md)" in manual.page("reference/alerts").text


def test_reports_an_installation_without_the_manual(tmp_path: Path) -> None:
    """An empty list of pages would hide the problem."""
    with pytest.raises(FileUnreadable) as raised:
        Manual.installed(tmp_path / "lib" / "etcd_dr")

    assert "not installed" in raised.value.message
    assert "wheel" in raised.value.next_step


def test_every_alert_has_a_runbook() -> None:
    alerts = re.findall(r"- alert: (\w+)", RULES.read_text())

    assert len(alerts) > 30
    assert {installed_manual().page(alert).name.partition("/")[0] for alert in alerts} == {"runbooks"}


RELEASED_NAMES = [
    "adr",
    "alerts",
    "another-bucket",
    "architecture",
    "benchmarks",
    "break-glass-kit",
    "certificates",
    "changes",
    "cli",
    "coming-from-talos-backup",
    "companions",
    "configuration",
    "contents",
    "control-planes",
    "cost",
    "dashboards",
    "decisions",
    "divergence",
    "doctor",
    "drills",
    "etcd-releases",
    "exit-statuses",
    "findings",
    "health",
    "high-availability",
    "how-it-works",
    "image",
    "import",
    "install",
    "json-output",
    "kubernetes",
    "lost-key",
    "mass-deletion",
    "members",
    "metrics",
    "new-cluster",
    "notifications",
    "objectives",
    "objects",
    "operator",
    "pods",
    "quorum",
    "reader",
    "recovery",
    "releasing",
    "replicas",
    "report",
    "restore",
    "retention",
    "runbooks",
    "security",
    "signatures",
    "snapshots",
    "space",
    "status-page",
    "store",
    "stored-format",
    "stored-records",
    "stores",
    "talos",
    "talos-recovery",
    "upgrades",
    "upkeep",
    "watching",
]


@pytest.mark.parametrize("name", RELEASED_NAMES)
def test_page_name_of_an_earlier_release_is_accepted(name: str) -> None:
    page = installed_manual().page(name)

    assert installed_manual().find(name) == [page]
    assert page.name.rpartition("/")[2] == name
    assert page.text.startswith("# ")
    assert len(page.text.splitlines()) > 2
    assert "\n# " not in re.sub(r"```.*?```", "", page.text, flags=re.DOTALL)


def test_every_former_name_shows_its_target() -> None:
    manual = installed_manual()

    for name, target in manual.former_names.items():
        page_name, _, heading = target.partition("#")
        assert manual.page(name).text == manual.page(f"{page_name}/{heading}".rstrip("/")).text, name


@pytest.mark.parametrize("name", ["recovery/the-lock", "recovery.md#the-lock", "docs/recovery.md#the-lock"])
def test_former_section_is_found_on_another_page(name: str) -> None:
    section = installed_manual().page(name)

    assert section.name == "recovery/the-lock"
    assert section.page_title == installed_manual().page("resume-a-recovery").title


MERGED_PAGES = [
    "concepts/recovery-process",
    "how-to/check-a-restore",
    "how-to/clean-up-after-a-recovery",
    "how-to/clone-a-cluster",
    "how-to/install-dashboards",
    "how-to/migrate-from-talos-backup",
    "how-to/move-to-another-bucket",
    "how-to/restore-an-external-backup",
    "how-to/run-doctor",
]


@pytest.mark.parametrize("name", MERGED_PAGES)
def test_merged_page_is_found_with_and_without_its_folder(name: str) -> None:
    manual = installed_manual()
    short_name = name.partition("/")[2]

    assert manual.page(name).text == manual.page(short_name).text == manual.page(f"docs/{name}.md").text


def test_site_redirects_each_removed_page_to_the_same_place_as_the_command() -> None:
    plugins = yaml.load((ROOT / "mkdocs.yml").read_text(), yaml.BaseLoader)["plugins"]
    redirects = next(plugin["redirects"]["redirect_maps"] for plugin in plugins if "redirects" in plugin)

    assert redirects.keys() >= {f"{name}.md" for name in MERGED_PAGES if not (ROOT / "docs" / f"{name}.md").exists()}
    for address, target in redirects.items():
        assert installed_manual().page(address).text == installed_manual().page(target).text, address


def test_keywords_belong_to_existing_pages() -> None:
    """A section can have keywords too."""
    manual = installed_manual()

    assert [name for name in manual.keywords if manual.page(name).name != name] == []


def navigation_paths(entry: str | list | dict) -> list[str]:
    """Return the file paths in an entry of the site's navigation, in order."""
    if isinstance(entry, str):
        return [entry]
    children = entry.values() if isinstance(entry, dict) else entry
    return [path for child in children for path in navigation_paths(child)]


def test_site_navigation_lists_every_page_once() -> None:
    navigation = yaml.load((ROOT / "mkdocs.yml").read_text(), yaml.BaseLoader)["nav"]
    files = [file.relative_to(ROOT / "docs").as_posix() for file in (ROOT / "docs").rglob("*.md")]

    assert sorted(navigation_paths(navigation)) == sorted(files)


def test_index_pages_match_the_site_navigation() -> None:
    navigation = yaml.load((ROOT / "mkdocs.yml").read_text(), yaml.BaseLoader)["nav"]
    expected = [path for path in navigation_paths(navigation) if not path.endswith("README.md")]

    listed = [f"{page.name}.md" for _, pages in installed_manual().contents() for page in pages]

    assert listed == expected


QUESTIONS_BY_PAGE = {
    "restore": ["restore"],
    "recovery": ["recvoery"],
    "outage": ["etcd is down", "outage"],
    "how-to/restore-a-cluster": ["all members are gone"],
    "how-to/replace-a-member": ["replace a member"],
    "how-to/schedule-backups": ["schedule backups"],
    "how-to/take-a-snapshot": ["was last night's backup good", "did the last backup succeed?", "is my backup ok"],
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
    "how-to/copy-to-a-second-store": ["change the bucket"],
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
    "how-to/set-up-alerts": ["prometheus", "grafana"],
    "how-to/send-notifications": ["slack"],
    "reference/cli/snapshot-download": ["snapshot download"],
    "reference/findings": ["db.near_quota"],
    "reference/metrics": ["etcd_dr_snapshot_failures_in_a_row"],
    "reference/cli/snapshot-prune": ["--keep-last"],
    "reference/configuration": ["objectives.rpo"],
    "reference/exit-statuses": ["exit code"],
    "reference/json-output": ["json output"],
}


@pytest.mark.parametrize("name", QUESTIONS_BY_PAGE)
def test_best_match_is_the_expected_page_or_one_of_its_sections(name: str) -> None:
    for question in QUESTIONS_BY_PAGE[name]:
        best_match = installed_manual().find(question)[0]

        assert f"{best_match.name}/".startswith(f"{name}/"), question


def test_command_lists_outage_pages_first_and_searches_for_words_and_options(tmp_path: Path) -> None:
    """During an outage, users read only the first lines."""
    docs = partial(CommandLine(tmp_path), "docs")

    assert docs().out.startswith("In an outage:\n  outage ")
    assert docs("upgrade", "etcd").out == docs("upgrade etcd").out == docs("upgrades").out
    assert "--keep-last" in docs("--keep-last").out
    assert "--store" in docs("--store", "-o", "json").document["text"]
    first, *others = (page["name"] for page in docs("--at", "-o", "json").document["pages"])
    assert 0 < len(others) < 6
    assert f"etcd-dr docs {first}" in docs("--at").out
    page = docs(first, "-o", "json").document
    assert page["name"] == first
    assert page["text"] == docs(first, environment={"PAGER": "false"}).out


def test_command_reports_words_that_no_page_mentions(tmp_path: Path) -> None:
    docs = partial(CommandLine(tmp_path), "docs")

    assert "no page mentions 'jurnal'" in docs("jurnal").err
    assert "no page mentions 'banana'" in docs("snapshot", "banana").err
    assert docs("banana").status == UsageError.exit_status
    assert [docs(question).err for question in ("adr", "lost key", "EtcdDRQuorumLost", "--keep-last")] == [""] * 4
