"""What the pages and their JSON say, and what they never do, over real HTTP."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from dataclasses import fields, replace
from datetime import timedelta
from html.parser import HTMLParser
from pathlib import Path
from typing import Any

import pytest

from etcd_dr.domain.changes.recording import RecordingGap, RecordingState
from etcd_dr.domain.findings import Finding, Severity
from etcd_dr.domain.health.report import MemberHealth, MemberRole
from etcd_dr.domain.members.observation import ProbeResult
from etcd_dr.domain.objects.inventory import NamespaceLoss, SnapshotObjects
from etcd_dr.domain.recovery.status import MonitoredRecovery, MonitoredRecoveryState
from etcd_dr.domain.snapshots.catalog import Catalog, RecoveredSnapshot
from etcd_dr.domain.snapshots.verification import VerificationResult
from etcd_dr.domain.usage import StoredUsage
from etcd_dr.errors import Failure
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.operator.status import ClusterState, StatusBoard
from etcd_dr.ports.operator import LeadershipMode, LeadershipStatus
from fakes.catalog import catalog_of, snapshot
from fakes.leadership import FakeLeadership
from fakes.observations import healthy, silent
from fakes.page_client import PageClient, served
from fakes.status_board import HOUR, NOW, busy, kept, objects, outlook, report_of

PAGES = ["/", *(f"/clusters/{name}" for name in ("prod", "staging", "edge-berlin", "lab", "edge-oslo"))]
HOSTILE = "<script>alert(1)</script>\x1b[2J\u202e'\"><img src=x onerror=alert(2)>"
ROOT, PROD, API = Path(__file__).parents[3], "/clusters/prod", "/api/v1/clusters"


class Outline(HTMLParser):
    """The tags of a page, its ids, and whether they are nested properly."""

    VOID = frozenset({"meta", "link", "input", "br", "use", "path", "circle", "rect", "line"})

    def __init__(self, page: str) -> None:
        super().__init__()
        self.tags: list[tuple[str, dict[str, str | None]]] = []
        self.open: list[str] = []
        self.feed(page)

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.tags.append((tag, dict(attrs)))
        if tag not in self.VOID:
            self.open.append(tag)

    def handle_startendtag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.tags.append((tag, dict(attrs)))

    def handle_endtag(self, tag: str) -> None:
        if tag not in self.VOID:
            assert self.open.pop() == tag, f"</{tag}> closes something else"

    def all(self, tag: str) -> list[dict[str, str | None]]:
        return [attributes for name, attributes in self.tags if name == tag]


@pytest.fixture(scope="module")
def site() -> Iterator[PageClient]:
    with served() as client:
        yield client


@pytest.fixture
def client(site: PageClient) -> Iterator[PageClient]:
    """The made-up site; what a test changes of `prod` is taken back."""
    before = site.board.of("prod")
    yield site
    site.board.update("prod", **{field.name: getattr(before, field.name) for field in fields(before)[1:]})


def page_with(client: PageClient, **changes: object) -> str:
    client.board.update("prod", **changes)
    return client.ask(PROD).body


def document(client: PageClient, cluster: str = "") -> dict[str, Any]:
    return json.loads(client.ask(f"{API}/{cluster}".rstrip("/")).body)


def text_of(page: str) -> str:
    """Return its words, and its commands without the cluster."""
    return re.sub(r"\s+", " ", re.sub(r"<[^>]*>", " ", page)).replace(" --cluster prod", "")


def test_what_fills_etcd_comes_from_the_manifest_and_its_names_from_memory(client: PageClient) -> None:
    kinds = StoredUsage(rows=("7 9000 2 1000 /registry/pods/",), etcd_prefixes=("/registry",), has_names=False)
    names = StoredUsage(rows=(f"7 9000 2 1000 /{HOSTILE}/",))
    older = snapshot(NOW - HOUR)
    newer = catalog_of(older.with_records(manifest=older.manifest.replace(usage=kinds)))
    counted = SnapshotObjects(str(older.id), older.taken_at, {}, usage=names.table)

    assert "usage was not recorded for this snapshot" in page_with(client, catalog=catalog_of(older), objects=None)
    assert document(client, "prod")["usage"] is None
    page = text_of(page_with(client, catalog=newer, objects=replace(counted, snapshot_id="another")))
    assert "pods (all) 7 9.0 kB 2 1.0 kB 100 %" in page
    assert "snapshot.names_in_clear" in page
    page = page_with(client, objects=counted)
    assert ("&lt;script&gt;" in page, "\x1b" in page, Outline(page).all("img")) == (True, False, [])
    assert document(client, "prod")["usage"]["rows"][0]["prefix"] == f"/{HOSTILE}/"


@pytest.mark.parametrize("path", PAGES)
def test_every_page_is_well_formed_and_needs_nothing_from_elsewhere(client: PageClient, path: str) -> None:
    """No CDN, no inline script or style, one main, ids that are unique, tables with headers."""
    answer = client.ask(path)
    outline = Outline(answer.body)
    ids = [i for _, attributes in outline.tags if (i := attributes.get("id"))]
    addresses = [a for _, at in outline.tags for a in (at.get("href"), at.get("src"), at.get("action")) if a]

    assert answer.status == 200
    assert outline.open == []
    assert len(ids) == len(set(ids))
    assert [a for a in addresses if not a.startswith(("/", "#", "?"))] == []
    assert outline.all("style") == []
    assert [s for s in outline.all("script") if "src" not in s] == []
    assert [at for _, at in outline.tags if "style" in at or any(name.startswith("on") for name in at)] == []
    assert (len(outline.all("main")), len(outline.all("h1"))) == (1, 1)
    assert all(th.get("scope") for th in outline.all("th"))
    assert outline.all("html")[0]["lang"] == "en"
    assert '<noscript><meta http-equiv="refresh"' in answer.body


def test_every_answer_forbids_what_the_page_does_not_need(client: PageClient) -> None:
    for path in ("/", PROD, "/nowhere", "/static/page.css", API, "/login"):
        headers = client.ask(path).headers

        policy = headers["content-security-policy"]
        assert {"default-src 'none'", "frame-ancestors 'none'"} <= set(policy.split("; "))
        assert ("unsafe" in policy, "server" in headers, headers["x-content-type-options"]) == (False, False, "nosniff")
        assert ("no-store" in headers["cache-control"]) is not path.startswith("/static/")


def test_the_verdict_is_the_first_thing_that_is_said(client: PageClient) -> None:
    """With its figures, before anything else of the page."""
    page = client.ask("/clusters/staging").body.partition("<main")[2]

    assert page.index('class="verdict yes-but"') < page.index('class="figures"') < page.index('id="members"')
    assert "<dd>12m 40s</dd>" in page
    assert '<dd class="note">grows to 1h ' in page
    assert "etcd-dr drill run --cluster staging" in page


def test_worst_cluster_is_the_first_of_all(client: PageClient) -> None:
    page = client.ask("/").body

    assert re.findall(r'id="to-([a-z-]+)"', page) == ["edge-berlin", "edge-oslo", "lab", "staging", "prod"]
    assert re.findall(r"\d+", page.partition("<title>")[2].partition("</title>")[0]) == ["1", "1", "1", "2", "1"]
    counts = re.findall(r'<li class="([\w-]+)(?: alarm)?">.*?<b>(\d+)</b>', page)
    assert counts == [("no", "1"), ("no", "1"), ("unknown", "1"), ("yes-but", "2"), ("yes", "1")]


def test_change_on_the_board_is_on_the_page(client: PageClient) -> None:
    assert "<title>yes: prod" in page_with(client)
    assert "<title>unknown: prod" in page_with(client, store_failure=Failure("store.unreachable", "connection refused"))


def test_data_loss_comes_before_the_quorum_of_a_cluster_that_restarted_empty(client: PageClient) -> None:
    restore = hint("Restore the cluster:", ShellCommand("etcd-dr restore"))
    loss = Finding("data.older_than_snapshot", Severity.CRITICAL, "data loss: the cluster is empty", restore)
    report = replace(report_of(healthy(3), "prod"), findings=(loss,))

    page = page_with(client, report=report)
    overview = client.ask("/").body

    assert "<title>data loss: prod" in page
    assert page.index(f"prod: {loss.summary}") < page.index("etcd-dr restore --cluster prod") < page.index("Quorum:")
    assert "quorum lost" not in page
    assert "<b>1</b> with data loss" in overview
    assert re.findall(r'id="to-([a-z-]+)"', overview).index("prod") < 2


def test_backticks_in_a_hint_become_inline_code(client: PageClient) -> None:
    failure = Failure("store.denied", "access denied", "Set `<a>` in the file.\nOne ` stays.")

    page = page_with(client, failures=1, last_failure=failure)

    assert "Set <code>&lt;a&gt;</code> in the file. One ` stays." in page


def test_hostile_names_are_harmless(client: PageClient) -> None:
    """Names of a bucket or a member are text on the page, and control characters are seen as what they are."""
    report, failure = report_of(healthy(3), "prod"), Failure(HOSTILE, HOSTILE, hint(HOSTILE, ShellCommand(HOSTILE)))
    member = MemberHealth(
        HOSTILE, role=MemberRole.VOTER, is_reachable=False, failure=HOSTILE, version=HOSTILE, alarms=(HOSTILE,)
    )
    finding = Finding(
        HOSTILE,
        Severity.CRITICAL,
        HOSTILE,
        hint("Run:", ShellCommand(f"etcd-dr snapshot show {HOSTILE}")),
        member=HOSTILE,
    )
    quorum = replace(report.quorum, reason=HOSTILE, would_tell=HOSTILE)
    damaged = snapshot("2026-08-20 03:00", state="damaged", cluster=HOSTILE)
    proofs = tuple(p.replace(detail=HOSTILE, result=VerificationResult.FAILED) for p in damaged.verifications)

    page = page_with(
        client,
        store=HOSTILE,
        report=replace(report, members=(member,), findings=(finding,), quorum=quorum),
        catalog=catalog_of(damaged.with_records(verifications=proofs)),
        store_failure=failure,
        failures=1,
        last_failure=failure,
        changes=None,
        recording=RecordingState(failure=failure, gap=RecordingGap(NOW - HOUR, None, HOSTILE)),
        objects=objects(NamespaceLoss(HOSTILE, ((HOSTILE, 1),)), NamespaceLoss("shop; id", (("Secret", 1),))),
        recovery=ProbeResult(
            MonitoredRecovery(HOSTILE, MonitoredRecoveryState.FAILED, NOW, by=HOSTILE, step=HOSTILE, detail=HOSTILE)
        ),
    )

    assert ("alert(1)" in page, "\\u202e" in page) == (True, True)
    for each in (page, client.ask("/").body):
        assert (len(Outline(each).all("script")), Outline(each).all("img"), re.findall("[\x1b\u202e]", each)) == (
            1,
            [],
            [],
        )


def test_recovery_that_failed_is_told_with_the_ways_on_and_back(client: PageClient) -> None:
    """On the page of the cluster, on the overview, and in JSON; without one there is no line."""
    assert 'id="recovery"' not in page_with(client)
    failed = MonitoredRecovery(
        "r1", MonitoredRecoveryState.FAILED, NOW, by="alice@home", step="start-m2", detail="it exited"
    )

    told, said = text_of(page_with(client, recovery=ProbeResult(failed))), document(client, "prod")["recovery"]

    assert all(
        each in told for each in ("start-m2", "it exited", "etcd-dr recover resume r1", "etcd-dr recover abort r1")
    )
    assert "start-m2" in text_of(client.ask("/").body)
    assert (said["state"], said["step"]) == ("failed", "start-m2")


def test_recovery_is_told_where_drills_are() -> None:
    """Nobody who has just recovered a cluster wants to read that nothing was ever restored."""
    taken = snapshot(NOW - 2 * HOUR)
    catalog = Catalog("prod", (taken,), recovered=RecoveredSnapshot(taken.manifest.id, NOW - HOUR))

    with served(StatusBoard([ClusterState("prod", "s3://b/", catalog=catalog, catalog_read_at=NOW)])) as client:
        page = page_with(client)

    assert f"The cluster was recovered from {taken.manifest.id} 60m ago" in text_of(page)
    assert "no drill has passed" not in page


def test_snapshot_of_a_time_still_to_come_has_no_age(client: PageClient) -> None:
    assert "age unknown" not in page_with(client)
    *others, newest = kept().snapshots
    later = newest.with_records(manifest=newest.manifest.replace(taken_at=NOW + timedelta(days=1500)))

    page = page_with(client, catalog=catalog_of(*others, later))

    assert (page.count("age unknown"), "in 1500d" in page) == (1, False)


def vanished_card(client: PageClient, counted: SnapshotObjects | None) -> str:
    page = page_with(client, objects=counted)
    return page[page.index('<section id="vanished"') : page.index('<section id="points"')]


def test_what_vanished_is_told_with_the_command_that_brings_it_back(client: PageClient) -> None:
    """Ten namespaces are shown, and how many more there are; what belongs to none is listed."""
    teams = [NamespaceLoss(f"team-{n}", (("Secret", 1),)) for n in range(11)]
    shop = NamespaceLoss("shop", tuple((f"Kind{n}", 9 - n) for n in range(9)), is_gone=True)

    card = vanished_card(client, objects(shop, NamespaceLoss("", (("ClusterRole", 2),)), *teams))

    told = text_of(card)
    assert all(each in told for each in ("shop : 9 Kind0, 8 Kind1", "1 more", "2 ClusterRole", "3 more"))
    assert "etcd-dr objects restore -n shop --before-deletion --dry-run" in told
    assert (card.count('class="chip"'), told.count("objects restore"), told.count("objects list --deleted")) == (
        1,
        9,
        2,
    )


@pytest.mark.parametrize(
    ("counted", "said", "unsaid"),
    [
        pytest.param(
            objects(),
            "No object counts decreased between the snapshots",
            "taken by another process",
            id="nothing vanished",
        ),
        pytest.param(
            None,
            "shown after the operator has taken two snapshots",
            "No object counts decreased",
            id="nothing was counted yet",
        ),
        pytest.param(
            replace(objects(), since=None), "shown after the next snapshot", "No object counts decreased", id="one was"
        ),
        pytest.param(
            replace(objects(), since=None, counts=None),
            "objects.not_counted",
            "No object counts decreased",
            id="one could not be",
        ),
        pytest.param(
            replace(objects(), taken_at=NOW - 2 * HOUR),
            "taken by another process",
            "are shown after",
            id="a newer one was not",
        ),
        pytest.param(replace(objects(), counts={}), " hidden>\n", "are shown after", id="etcd without Kubernetes"),
        pytest.param(
            objects(NamespaceLoss("a; id", (("Secret", 1),))),
            "a; id",
            "etcd-dr",
            id="a name that is no namespace is in no command",
        ),
    ],
)
def test_card_of_vanished_objects(client: PageClient, counted: SnapshotObjects | None, said: str, unsaid: str) -> None:
    card = vanished_card(client, counted)

    assert (said in card, unsaid in card) == (True, False)


def test_json_says_the_same_with_the_documented_keys(client: PageClient) -> None:
    """In short for all, and everything about one; programs are written against docs/reference/status-api.md."""
    short, berlin, prod = document(client)["clusters"], document(client, "edge-berlin"), document(client, "prod")
    page = (ROOT / "docs" / "reference" / "status-api.md").read_text()
    table = re.findall(r"^\| `(\w+)` \|", page.partition("## Get one cluster")[2].partition("\n#")[0], re.M)

    assert set(prod) == {*table, *short[0], "version", "at"}
    answers = {"prod": "yes", "staging": "yes-but", "edge-berlin": "yes-but", "lab": "unknown", "edge-oslo": "no"}
    assert {each["cluster"]: each["recoverable"] for each in short} == answers
    assert berlin["readiness"]["reasons"][0]["code"] == "quorum.lost"
    assert berlin["health"]["quorum"]["verdict"] == "lost-may-return"
    assert (len(berlin["snapshots"]), berlin["schedule"]["next_start_at"]) == (54, "2026-08-20T04:00:00Z")
    assert document(client, "nobody")["error"]["code"] == "page.404"


def test_json_says_what_vanished(client: PageClient) -> None:
    """By namespace, with the command; null where it is not known."""
    prod, edge = (json.loads(client.ask(f"/api/v1/clusters/{name}").body) for name in ("prod", "edge-oslo"))

    assert (prod["vanished"]["since"], prod["vanished"]["until"]) == ("2026-08-20T02:00:00Z", "2026-08-20T03:00:00Z")
    assert prod["vanished"]["namespaces"][1] == {
        "namespace": "monitoring",
        "is_gone": False,
        "kinds": {"ServiceMonitor": 2},
        "etcd_prefix": "/registry",
        "next_step": "etcd-dr objects restore -n monitoring --before-deletion --dry-run",
    }
    assert edge["vanished"] is None


def test_there_is_nothing_else_and_no_file_of_the_machine(client: PageClient) -> None:
    clusters = [f"/clusters/{name}" for name in ("", "nobody", "prod/", "..%2f..%2fetc")]
    files = [
        f"/static/{name}" for name in ("", "no.css", "../site.py", "..%2fsite.py", "%2e%2e/site.py", "/etc/passwd")
    ]

    for path in ("/nowhere", "/templates/frame.html", "/api/v1", "/metrics", *clusters, *files):
        answer = client.ask(path)

        assert answer.status == 404, path
        assert 'id="message-title"' in answer.body or '"page.404"' in answer.body


def test_every_reason_is_explained() -> None:
    told = (ROOT / "docs" / "concepts" / "recovery-readiness.md").read_text()
    codes = set(re.findall(r'"(\w+\.\w+)"', (ROOT / "operator/etcd_dr/domain/readiness/verdict.py").read_text()))

    assert (len(codes) > 15, {code for code in codes if f"`{code}`" not in told}) == (True, set())


def test_next_version_is_told_with_the_command_that_looks_at_all_and_with_what_it_brings_out(
    client: PageClient,
) -> None:
    """Most clusters are `unproven` from inside Kubernetes, and that is no alarm."""
    calm = page_with(client).partition('<div id="next-version"')[2].partition('<section id="vanished"')[0]
    page, said = page_with(client, outlook=outlook(**{"enable-v2": "false"})), document(client, "prod")["next_version"]

    assert ("<b>inconclusive</b>" in calm, 'class="findings"' in calm) == (True, False)
    assert '<code class="command">etcd-dr upgrade check --cluster prod --to 3.6</code>' in calm
    assert '<span class="code">upgrade.setting_gone</span>' in page
    assert (said["etcd"], said["running"], said["verdict"]) == ("3.6", "3.5.30", "unsound")
    assert [finding["code"] for finding in said["findings"]] == ["upgrade.setting_gone"]
    assert said["not_looked_at"] == [{"member": "m1", "what": "log", "reason": "it lies on its node"}]


def test_it_can_only_be_read(client: PageClient) -> None:
    for method in ("POST", "PUT", "DELETE", "PATCH", "OPTIONS"):
        for answer in (client.ask(path, method=method) for path in ("/", PROD, API)):
            assert (answer.status, set(answer.headers["allow"].split(", "))) == (405, {"GET", "HEAD"})

    head = client.ask(PROD, method="HEAD")

    assert (head.status, head.body) == (200, "")


def test_pages_and_ranges_of_restore_points(client: PageClient) -> None:
    """Fifty-four points on six pages; what makes no sense is answered all the same."""
    first, last = client.ask(PROD).body, client.ask(f"{PROD}?page=6&range=all").body

    assert ("1 of 6" in first, 'id="page-newer"' in first, 'id="page-older"' in first) == (True, False, True)
    assert ("6 of 6" in last, 'id="page-newer"' in last, 'id="page-older"' in last) == (True, True, False)
    assert "20260805T030000Z-" in last
    for odd in ("page=99", "page=-1", "page=x", "page=9999999999999", "range=%3Cscript%3E", "page=%D9%A3"):
        assert client.ask(f"{PROD}?{odd}").status == 200


def test_assets_are_kept_for_ever_under_their_own_address(client: PageClient) -> None:
    """A new version has a new address, so nobody sees an old style with a new page."""
    page = client.ask("/").body
    for address in re.findall(r'(?:href|src)="(/static/[^"]+)"', page):
        answer = client.ask(address)
        assert answer.status == 200
        assert "immutable" in answer.headers["cache-control"]
        assert client.ask(address.partition("?")[0]).headers["cache-control"] == "no-cache"


def test_base_path_is_in_every_address_whether_the_proxy_takes_it_away_or_not() -> None:
    with served(base_path="/etcd-dr") as client:
        for answer in (client.ask(f"/etcd-dr{PROD}"), client.ask(PROD)):
            addresses = re.findall(r'(?:href|src|action)="([^"#?][^"]*)"', answer.body)

            assert (answer.status, [a for a in addresses if not a.startswith("/etcd-dr/")]) == (200, [])


def test_error_of_ours_is_told_and_ends_with_the_request() -> None:
    with served() as client:
        client.board.update("prod", report=replace(report_of(healthy(3), "prod"), members=(None,)))

        answer, next_one = client.ask(PROD), client.ask("/static/page.css")

    assert (answer.status, "etcd-dr readiness" in answer.body, next_one.status) == (500, True, 200)
    assert client.events.of("page.failed")


LEADERS = {
    "": FakeLeadership(),
    "this replica is the leader, term 7": FakeLeadership(
        LeadershipMode.LEASES, held=(LeadershipStatus("prod", True, 7, "a"),)
    ),
    "b is the leader; this replica is on standby": FakeLeadership(
        LeadershipMode.LEASES, held=(LeadershipStatus("prod", False, 7, "b"),)
    ),
    "no replica is currently the leader": FakeLeadership(LeadershipMode.LEASES),
    "survival mode: no API. Scheduled snapshots continue": FakeLeadership(LeadershipMode.SURVIVAL, "no API"),
}


def test_who_leads_is_told() -> None:
    with served(leadership=(leadership := FakeLeadership())) as client:
        for words, now in LEADERS.items():
            vars(leadership).update(vars(now))
            page = page_with(client)

            assert ("Replicas" in page, words in page) == (bool(words), True)
            assert document(client, "prod")["replicas"]["mode"] == now.mode.value


def test_cluster_whose_members_are_all_silent_comes_first_with_what_to_do(client: PageClient) -> None:
    """Whoever opens the page that night must not read "cannot tell" beside "yes, but"."""
    one, overview = page_with(client, report=report_of(silent(busy(), "m1", "m2", "m3"), "prod")), client.ask("/").body

    told = text_of(overview.partition("<main")[2])
    assert re.findall(r'id="to-([a-z-]+)"', overview)[:2] == ["prod", "edge-berlin"]
    assert re.findall(r'<li class="no alarm">.*?<b>(\d+)</b>', overview) == ["1", "1"]
    assert told.index("prod:") < told.index("crictl ps -a --name etcd") < told.index("Next snapshot")
    assert '<p class="quorum no">' in one
    assert one.index('<ul class="alarms"') < one.index('id="verdict"')


@pytest.mark.parametrize(
    ("mode", "led", "overview_role", "prod_role"),
    [
        (LeadershipMode.LEASES, {"prod", "staging"}, "leader", "leader"),
        (LeadershipMode.LEASES, {"staging"}, "leader for 1 of 2 clusters", "standby"),
        (LeadershipMode.LEASES, set(), "standby", "standby"),
        (LeadershipMode.SURVIVAL, set(), "survival mode", "survival mode"),
    ],
)
def test_every_page_shows_the_replica_and_its_role(
    mode: LeadershipMode, led: set[str], overview_role: str, prod_role: str
) -> None:
    held = tuple(LeadershipStatus(cluster, cluster in led) for cluster in ("prod", "staging"))

    with served(leadership=FakeLeadership(mode, held=held, replica_name="etcd-dr-abc_0123")) as client:
        assert f'Replica etcd-dr-abc <b class="chip">{overview_role}</b>' in client.ask("/").body
        assert f'Replica etcd-dr-abc <b class="chip">{prod_role}</b>' in client.ask(PROD).body
        assert document(client, "prod")["replicas"]["name"] == "etcd-dr-abc_0123"
