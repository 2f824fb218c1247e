"""The content and the security properties of the status pages and their JSON API, over real HTTP."""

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
from etcd_dr.domain.nodes.expectations import Expectations, ReprovisionProblem
from etcd_dr.domain.objects.inventory import NamespaceLoss, SnapshotObjects
from etcd_dr.domain.operator.leader_status import LeaderStatus, VanishedObjects
from etcd_dr.domain.readiness.verdict import IGNORED_CODES
from etcd_dr.domain.recovery.execution.status import MonitoredRecovery, MonitoredRecoveryState
from etcd_dr.domain.snapshots.catalog import Catalog, RecoveredSnapshot
from etcd_dr.domain.snapshots.reprovision_check import ReprovisionCode
from etcd_dr.domain.snapshots.verification import VerificationResult
from etcd_dr.domain.usage import StoredUsage
from etcd_dr.errors import Failure
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.operator.status import ClusterState, StatusBoard
from etcd_dr.ports.operator import LeadershipMode, LeadershipStatus
from fakes.catalog import catalog_of, snapshot, with_manifest
from fakes.leadership import FakeLeadership
from fakes.observations import healthy, with_unreachable
from fakes.page_client import PageClient, serve_status_page
from fakes.status_board import (
    HOUR,
    NOW,
    example_catalog,
    example_object_counts,
    example_observation,
    example_upgrade_report,
    recent_health_report,
)

PAGES = ["/", *(f"/clusters/{name}" for name in ("prod", "staging", "edge-berlin", "lab", "edge-oslo"))]
HOSTILE = "<script>alert(1)</script>\x1b[2J\u202e'\"><img src=x onerror=alert(2)>"
ROOT = Path(__file__).parents[3]
PROD = "/clusters/prod"
API = "/api/v1/clusters"


class Outline(HTMLParser):
    """Collects the tags of a page and checks that they are properly nested."""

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
            assert self.open.pop() == tag, f"</{tag}> does not match the open tag"

    def all(self, tag: str) -> list[dict[str, str | None]]:
        return [attributes for name, attributes in self.tags if name == tag]


@pytest.fixture(scope="module")
def site() -> Iterator[PageClient]:
    with serve_status_page() as client:
        yield client


@pytest.fixture
def client(site: PageClient) -> Iterator[PageClient]:
    """A client for the shared example site. Changes to `prod` are reverted after each test."""
    before = site.board.of("prod")
    yield site
    site.board.update("prod", **{field.name: getattr(before, field.name) for field in fields(before)[1:]})


def prod_page_with(client: PageClient, **changes: object) -> str:
    """Update the state of `prod` and return its page."""
    client.board.update("prod", **changes)
    return client.request(PROD).body


def get_json(client: PageClient, cluster: str = "") -> dict[str, Any]:
    return json.loads(client.request(f"{API}/{cluster}".rstrip("/")).body)


def visible_text(page: str) -> str:
    """Return the text of a page without tags and without `--cluster prod` in commands."""
    return re.sub(r"\s+", " ", re.sub(r"<[^>]*>", " ", page)).replace(" --cluster prod", "")


def listed_clusters(overview: str) -> list[str]:
    return re.findall(r'<a id="to-[^>]*>([a-z-]+)</a>', overview)


def test_usage_comes_from_the_manifest_and_its_names_from_memory(client: PageClient) -> None:
    kinds = StoredUsage(rows=("7 9000 2 1000 /registry/pods/",), etcd_prefixes=("/registry",), has_names=False)
    names = StoredUsage(rows=(f"7 9000 2 1000 /{HOSTILE}/",))
    older = snapshot(NOW - HOUR)
    newer = catalog_of(older.with_records(manifest=older.manifest.replace(usage=kinds)))
    counts = SnapshotObjects(str(older.id), older.taken_at, {}, usage=names.table)

    assert "usage was not recorded for this snapshot" in prod_page_with(client, catalog=catalog_of(older), objects=None)
    assert get_json(client, "prod")["usage"] is None
    page = visible_text(prod_page_with(client, catalog=newer, objects=replace(counts, snapshot_id="another")))
    assert "pods (all) 7 9.0 kB 2 1.0 kB 100 %" in page
    assert "snapshot.plaintext_names" in page
    page = prod_page_with(client, objects=counts)
    assert "&lt;script&gt;" in page
    assert "\x1b" not in page
    assert Outline(page).all("img") == []
    assert get_json(client, "prod")["usage"]["rows"][0]["prefix"] == f"/{HOSTILE}/"


@pytest.mark.parametrize("path", PAGES)
def test_every_page_is_well_formed_and_self_contained(client: PageClient, path: str) -> None:
    response = client.request(path)
    outline = Outline(response.body)
    ids = [element_id for _, attributes in outline.tags if (element_id := attributes.get("id"))]
    addresses = [
        address
        for _, attributes in outline.tags
        for address in (attributes.get("href"), attributes.get("src"), attributes.get("action"))
        if address
    ]

    assert response.status == 200
    assert outline.open == []
    assert len(ids) == len(set(ids))
    assert [address for address in addresses if not address.startswith(("/", "#", "?"))] == []
    assert outline.all("style") == []
    assert [script for script in outline.all("script") if "src" not in script] == []
    assert [
        attributes
        for _, attributes in outline.tags
        if "style" in attributes or any(name.startswith("on") for name in attributes)
    ] == []
    assert len(outline.all("main")) == 1
    assert len(outline.all("h1")) == 1
    assert all(th.get("scope") for th in outline.all("th"))
    assert outline.all("html")[0]["lang"] == "en"
    assert '<noscript><meta http-equiv="refresh"' in response.body


def test_every_response_has_security_headers(client: PageClient) -> None:
    for path in ("/", PROD, "/nowhere", "/static/page.css", API, "/login"):
        headers = client.request(path).headers

        policy = headers["content-security-policy"]
        assert {"default-src 'none'", "frame-ancestors 'none'"} <= set(policy.split("; "))
        assert "unsafe" not in policy
        assert "server" not in headers
        assert headers["x-content-type-options"] == "nosniff"
        assert ("no-store" in headers["cache-control"]) is not path.startswith("/static/")


def test_cluster_page_starts_with_the_verdict_and_its_figures(client: PageClient) -> None:
    page = client.request("/clusters/staging").body.partition("<main")[2]

    assert page.index('class="status yes"') < page.index('class="figures"') < page.index('id="members"')
    assert '<dd class="answer yes-but">' in page
    assert "Data at risk 13 min of writes" in visible_text(page)
    assert '<dd class="note">grows to 1 h ' in page
    assert "etcd-dr drill run --cluster staging" in page


def test_data_at_risk_is_the_age_of_the_data_and_not_of_the_copy(client: PageClient) -> None:
    stale = with_manifest(snapshot(NOW), may_lag=True, current_at=NOW - 5 * HOUR)
    undated = with_manifest(stale, current_at=None)

    stale_page = visible_text(prod_page_with(client, catalog=catalog_of(stale), changes=None, recording=None))
    undated_page = visible_text(prod_page_with(client, catalog=catalog_of(undated)))

    assert "Data at risk 5 h of writes" in stale_page
    assert "data last current" in stale_page
    assert "Data at risk unknown" in undated_page


def test_pages_show_that_a_backup_does_not_survive_the_loss_of_all_machines(client: PageClient) -> None:
    problem = ReprovisionProblem(
        code=ReprovisionCode.FILE_MISSING, summary="missing", paths=("/etc/haproxy/haproxy.cfg",)
    )
    incomplete = with_manifest(snapshot(NOW - HOUR), expects=Expectations(reprovision=(problem,)))

    page = visible_text(prod_page_with(client, catalog=catalog_of(incomplete)))

    assert "Survives the loss of all machines: no" in page
    assert "kubeadmHostPaths: [/etc/haproxy]" in page
    assert "not on new machines" in client.request("/").body
    assert get_json(client, "prod")["readiness"]["rebuild"]["answer"] == "no"


def test_overview_sorts_clusters_by_severity(client: PageClient) -> None:
    page = client.request("/").body

    assert listed_clusters(page) == ["edge-berlin", "edge-oslo", "lab", "staging", "prod"]
    assert "<title>Quorum lost: edge-berlin, and problems in 2 more clusters ·" in page


def test_page_reflects_updates_to_the_status_board(client: PageClient) -> None:
    assert "<title>Healthy: prod" in prod_page_with(client)
    assert "<title>Store is unreachable: prod" in prod_page_with(
        client, store_failure=Failure("store.unreachable", "connection refused")
    )


def test_data_loss_comes_before_the_quorum_of_a_cluster_that_restarted_empty(client: PageClient) -> None:
    restore = hint("Restore the cluster:", ShellCommand("etcd-dr restore"))
    loss = Finding("data.older_than_snapshot", Severity.CRITICAL, "data loss: the cluster is empty", restore)
    report = replace(recent_health_report(healthy(3), "prod"), findings=(loss,))

    page = prod_page_with(client, report=report)
    overview = client.request("/").body

    assert "<title>Data loss detected: prod" in page
    assert page.index("the cluster is empty") < page.index("etcd-dr restore --cluster prod") < page.index("at-risk")
    assert "Healthy" not in page
    assert "Quorum lost" not in page
    assert "Data loss detected" in overview
    assert listed_clusters(overview).index("prod") < 2


def test_backticks_in_a_hint_become_inline_code(client: PageClient) -> None:
    failure = Failure("store.denied", "access denied", "Set `<a>` in the file.\nOne ` stays.")

    page = prod_page_with(client, failures=1, last_failure=failure)

    assert "Set <code>&lt;a&gt;</code> in the file. One ` stays." in page


def test_escapes_html_and_control_characters_in_untrusted_text(client: PageClient) -> None:
    report = recent_health_report(healthy(3), "prod")
    failure = Failure(HOSTILE, HOSTILE, hint(HOSTILE, ShellCommand(HOSTILE)))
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
    verifications = tuple(
        verification.replace(detail=HOSTILE, result=VerificationResult.FAILED) for verification in damaged.verifications
    )

    page = prod_page_with(
        client,
        store=HOSTILE,
        report=replace(report, members=(member,), findings=(finding,), quorum=quorum),
        catalog=catalog_of(damaged.with_records(verifications=verifications)),
        store_failure=failure,
        failures=1,
        last_failure=failure,
        changes=None,
        recording=RecordingState(failure=failure, gap=RecordingGap(NOW - HOUR, None, HOSTILE)),
        objects=example_object_counts(
            NamespaceLoss(HOSTILE, ((HOSTILE, 1),)), NamespaceLoss("shop; id", (("Secret", 1),))
        ),
        recovery=ProbeResult(
            MonitoredRecovery(HOSTILE, MonitoredRecoveryState.FAILED, NOW, by=HOSTILE, step=HOSTILE, detail=HOSTILE)
        ),
    )

    assert "alert(1)" in page
    assert "\\u202e" in page
    for html in (page, client.request("/").body):
        assert len(Outline(html).all("script")) == 1
        assert Outline(html).all("img") == []
        assert re.findall("[\x1b\u202e]", html) == []


def test_failed_recovery_is_shown_with_the_resume_and_abort_commands(client: PageClient) -> None:
    assert 'id="recovery"' not in prod_page_with(client)
    failed = MonitoredRecovery(
        "r1", MonitoredRecoveryState.FAILED, NOW, by="alice@home", step="start-m2", detail="it exited"
    )

    text = visible_text(prod_page_with(client, recovery=ProbeResult(failed)))
    recovery = get_json(client, "prod")["recovery"]

    assert "start-m2" in text
    assert "it exited" in text
    assert "etcd-dr recover resume r1" in text
    assert "etcd-dr recover abort r1" in text
    assert "start-m2" in visible_text(client.request("/").body)
    assert recovery["state"] == "failed"
    assert recovery["step"] == "start-m2"


def test_completed_recovery_replaces_the_note_that_no_drill_has_passed() -> None:
    taken = snapshot(NOW - 2 * HOUR)
    catalog = Catalog("prod", (taken,), recovered=RecoveredSnapshot(taken.manifest.id, NOW - HOUR))

    with serve_status_page(
        StatusBoard([ClusterState("prod", "s3://b/", catalog=catalog, catalog_read_at=NOW)])
    ) as client:
        page = prod_page_with(client)

    assert f"The cluster was recovered from {taken.manifest.id} 60m ago" in visible_text(page)
    assert "no drill has passed" not in page


def test_snapshot_with_a_future_timestamp_has_an_unknown_age(client: PageClient) -> None:
    assert "age unknown" not in prod_page_with(client)
    *others, newest = example_catalog().snapshots
    later = newest.with_records(manifest=newest.manifest.replace(taken_at=NOW + timedelta(days=1500)))

    page = prod_page_with(client, catalog=catalog_of(*others, later))

    assert page.count("age unknown") == 1
    assert "in 1500d" not in page


def deleted_objects_card(client: PageClient, counts: SnapshotObjects | None) -> str:
    page = prod_page_with(client, objects=counts)
    return page[page.index('<section id="vanished"') : page.index('<section id="points"')]


def test_standby_shows_deletions_without_their_names(client: PageClient) -> None:
    summary = VanishedObjects.summarize(example_object_counts(NamespaceLoss("shop", (("Secret", 1),))))
    shared = LeaderStatus.decode(LeaderStatus(objects=summary).encode())

    page = prod_page_with(client, objects=None, leader_objects=shared.objects)

    assert "Objects were deleted in 1 namespace between" in page
    assert "No object counts decreased" not in page


def test_deleted_objects_are_shown_with_a_restore_command(client: PageClient) -> None:
    """The card shows ten namespaces and counts the rest. Cluster-scoped objects get a list command instead."""
    teams = [NamespaceLoss(f"team-{n}", (("Secret", 1),)) for n in range(11)]
    shop = NamespaceLoss("shop", tuple((f"Kind{n}", 9 - n) for n in range(9)), is_gone=True)

    card = deleted_objects_card(client, example_object_counts(shop, NamespaceLoss("", (("ClusterRole", 2),)), *teams))

    text = visible_text(card)
    assert "shop : 9 Kind0, 8 Kind1" in text
    assert "1 more" in text
    assert "2 ClusterRole" in text
    assert "3 more" in text
    assert "etcd-dr objects restore -n shop --before-deletion --dry-run" in text
    assert card.count('class="chip"') == 1
    assert text.count("objects restore") == 9
    assert text.count("objects list --deleted") == 2


@pytest.mark.parametrize(
    ("counts", "present", "absent"),
    [
        pytest.param(
            example_object_counts(),
            "No object counts decreased between the snapshots",
            "taken by another process",
            id="nothing was deleted",
        ),
        pytest.param(
            None,
            "shown after the operator has taken two snapshots",
            "No object counts decreased",
            id="no snapshot was counted",
        ),
        pytest.param(
            replace(example_object_counts(), since=None),
            "shown after the next snapshot",
            "No object counts decreased",
            id="only one snapshot was counted",
        ),
        pytest.param(
            replace(example_object_counts(), since=None, counts=None),
            "objects.not_counted",
            "No object counts decreased",
            id="counting failed",
        ),
        pytest.param(
            replace(example_object_counts(), taken_at=NOW - 2 * HOUR),
            "taken by another process",
            "are shown after",
            id="a newer snapshot was not counted",
        ),
        pytest.param(
            replace(example_object_counts(), counts={}), " hidden>\n", "are shown after", id="etcd without Kubernetes"
        ),
        pytest.param(
            example_object_counts(NamespaceLoss("a; id", (("Secret", 1),))),
            "a; id",
            "etcd-dr",
            id="no command for an invalid namespace name",
        ),
    ],
)
def test_deleted_objects_card_explains_its_state(
    client: PageClient, counts: SnapshotObjects | None, present: str, absent: str
) -> None:
    card = deleted_objects_card(client, counts)

    assert present in card
    assert absent not in card


def test_json_api_returns_the_documented_keys(client: PageClient) -> None:
    """Clients rely on the keys in docs/reference/status-api.md."""
    summaries = get_json(client)["clusters"]
    berlin = get_json(client, "edge-berlin")
    prod = get_json(client, "prod")
    page = (ROOT / "docs" / "reference" / "status-api.md").read_text()
    table = re.findall(r"^\| `(\w+)` \|", page.partition("## Get one cluster")[2].partition("\n#")[0], re.M)

    assert set(prod) == {*table, *summaries[0], "version", "at"}
    verdicts = {"prod": "yes", "staging": "yes-but", "edge-berlin": "yes-but", "lab": "unknown", "edge-oslo": "no"}
    assert {summary["cluster"]: summary["recoverable"] for summary in summaries} == verdicts
    assert berlin["readiness"]["reasons"][0]["code"] == "quorum.lost"
    assert berlin["health"]["quorum"]["verdict"] == "lost-may-return"
    assert len(berlin["snapshots"]) == 54
    assert berlin["schedule"]["next_start_at"] == "2026-08-20T04:00:00Z"
    assert get_json(client, "missing")["error"]["code"] == "page.404"


def test_json_api_lists_deleted_objects_by_namespace(client: PageClient) -> None:
    prod, edge = (json.loads(client.request(f"/api/v1/clusters/{name}").body) for name in ("prod", "edge-oslo"))

    assert prod["vanished"]["since"] == "2026-08-20T02:00:00Z"
    assert prod["vanished"]["until"] == "2026-08-20T03:00:00Z"
    assert prod["vanished"]["namespaces"][1] == {
        "namespace": "monitoring",
        "is_gone": False,
        "kinds": {"ServiceMonitor": 2},
        "etcd_prefix": "/registry",
        "next_step": "etcd-dr objects restore --cluster prod -n monitoring --before-deletion --dry-run",
    }
    assert edge["vanished"] is None


def test_unknown_paths_and_path_traversal_return_404(client: PageClient) -> None:
    clusters = [f"/clusters/{name}" for name in ("", "missing", "prod/x", "..%2f..%2fetc")]
    files = [
        f"/static/{name}" for name in ("", "no.css", "../site.py", "..%2fsite.py", "%2e%2e/site.py", "/etc/passwd")
    ]

    for path in ("/nowhere", "/templates/frame.html", "/api/v1", "/metrics", *clusters, *files):
        response = client.request(path)

        assert response.status == 404, path
        assert 'id="message-title"' in response.body or '"page.404"' in response.body


def test_every_readiness_reason_is_documented() -> None:
    pages = ("concepts/recovery-readiness.md", "reference/readiness-reasons.md")
    text = "".join((ROOT / "docs" / page).read_text() for page in pages)
    modules = ("readiness/verdict.py", "health/findings/readiness.py")
    source = "".join((ROOT / "operator/etcd_dr/domain" / module).read_text() for module in modules)
    codes = set(re.findall(r'"(\w+\.\w+)"', source)) - IGNORED_CODES

    assert len(codes) > 15
    assert {code for code in {*codes, *ReprovisionCode} if f"`{code}`" not in text} == set()


def test_shows_the_upgrade_verdict_with_its_findings_and_the_check_command(
    client: PageClient,
) -> None:
    """From inside Kubernetes, the check is inconclusive for most clusters, so this verdict must not be alarming."""
    default_card = prod_page_with(client).partition('id="next-version"')[2].partition('<section id="vanished"')[0]
    page = prod_page_with(client, outlook=example_upgrade_report(**{"enable-v2": "false"}))
    next_version = get_json(client, "prod")["next_version"]

    assert "<b>inconclusive</b>" in default_card
    assert 'class="findings"' not in default_card
    assert '<code class="command">etcd-dr upgrade check --cluster prod --to 3.6</code>' in default_card
    assert '<span class="code">upgrade.setting_gone</span>' in page
    assert next_version["etcd"] == "3.6"
    assert next_version["running"] == "3.5.30"
    assert next_version["verdict"] == "unsound"
    assert [finding["code"] for finding in next_version["findings"]] == ["upgrade.setting_gone"]
    assert next_version["not_looked_at"] == [{"member": "m1", "what": "log", "reason": "no access to the node"}]


def test_allows_only_get_and_head(client: PageClient) -> None:
    for method in ("POST", "PUT", "DELETE", "PATCH", "OPTIONS"):
        for response in (client.request(path, method=method) for path in ("/", PROD, API)):
            assert response.status == 405
            assert set(response.headers["allow"].split(", ")) == {"GET", "HEAD"}

    head = client.request(PROD, method="HEAD")

    assert head.status == 200
    assert head.body == ""


def test_paginates_restore_points_and_tolerates_invalid_parameters(client: PageClient) -> None:
    """The example catalog has 54 restore points, which fill six pages."""
    first = client.request(PROD).body
    last = client.request(f"{PROD}?page=6&range=all").body

    assert "1 of 6" in first
    assert 'id="page-newer"' not in first
    assert 'id="page-older"' in first
    assert "6 of 6" in last
    assert 'id="page-newer"' in last
    assert 'id="page-older"' not in last
    assert "20260805T030000Z-" in last
    for query in ("page=99", "page=-1", "page=x", "page=9999999999999", "range=%3Cscript%3E", "page=%D9%A3"):
        assert client.request(f"{PROD}?{query}").status == 200


def test_assets_are_cached_only_under_their_versioned_url(client: PageClient) -> None:
    """A browser must not combine an old stylesheet with a new page."""
    page = client.request("/").body
    for address in re.findall(r'(?:href|src)="(/static/[^"]+)"', page):
        response = client.request(address)
        assert response.status == 200
        assert "immutable" in response.headers["cache-control"]
        assert client.request(address.partition("?")[0]).headers["cache-control"] == "no-cache"


def test_links_include_the_base_path_even_if_a_proxy_strips_it() -> None:
    with serve_status_page(base_path="/etcd-dr") as client:
        for response in (client.request(f"/etcd-dr{PROD}"), client.request(PROD)):
            addresses = re.findall(r'(?:href|src|action)="([^"#?][^"]*)"', response.body)

            assert response.status == 200
            assert [address for address in addresses if not address.startswith("/etcd-dr/")] == []


def test_internal_error_is_logged_and_affects_only_its_request() -> None:
    with serve_status_page() as client:
        client.board.update("prod", report=replace(recent_health_report(healthy(3), "prod"), members=(None,)))

        response = client.request(PROD)
        next_response = client.request("/static/page.css")

    assert response.status == 500
    assert "`etcd-dr status`" in response.body
    assert next_response.status == 200
    assert client.events.named("page.failed")


def test_omits_the_replicas_section_without_leader_election(client: PageClient) -> None:
    assert "Replicas" not in client.request(PROD).body
    assert get_json(client, "prod")["replicas"]["mode"] == LeadershipMode.SOLE.value


def test_replicas_section_follows_leadership_changes() -> None:
    leadership = FakeLeadership(LeadershipMode.LEASES)

    def assert_page_shows(client: PageClient, text: str) -> None:
        page = prod_page_with(client)
        assert "Replicas" in page
        assert text in page
        assert get_json(client, "prod")["replicas"]["mode"] == leadership.mode.value

    with serve_status_page(leadership=leadership) as client:
        leadership.cluster_statuses = (LeadershipStatus("prod", True, 7, "a"),)
        assert_page_shows(client, "this replica is the leader, term 7")

        leadership.cluster_statuses = (LeadershipStatus("prod", False, 7, "b"),)
        assert_page_shows(client, "b is the leader; this replica is on standby")

        leadership.cluster_statuses = ()
        assert_page_shows(client, "no replica is currently the leader")

        leadership.mode = LeadershipMode.SURVIVAL
        leadership.unavailable_reason = "no API"
        assert_page_shows(client, "survival mode: no API. Scheduled snapshots continue")


def test_cluster_without_reachable_members_is_listed_first_with_a_hint(client: PageClient) -> None:
    """A total outage must be shown as an alarm, even though the quorum status cannot be determined."""
    page = prod_page_with(
        client, report=recent_health_report(with_unreachable(example_observation(), "m1", "m2", "m3"), "prod")
    )
    overview = client.request("/").body

    text = visible_text(overview.partition("<main")[2])
    assert listed_clusters(overview)[:2] == ["prod", "edge-berlin"]
    assert "<title>No member is responding: prod, and problems in 3 more clusters" in overview
    assert text.index("No member is responding") < text.index("etcd-dr restore") < text.index("Next snapshot")
    assert '<section class="status no"' in page


@pytest.mark.parametrize(
    ("mode", "led_clusters", "overview_role", "prod_role"),
    [
        (LeadershipMode.LEASES, {"prod", "staging"}, "leader", "leader"),
        (LeadershipMode.LEASES, {"staging"}, "leader for 1 of 2 clusters", "standby"),
        (LeadershipMode.LEASES, set(), "standby", "standby"),
        (LeadershipMode.SURVIVAL, set(), "survival mode", "survival mode"),
    ],
)
def test_every_page_shows_the_replica_and_its_role(
    mode: LeadershipMode, led_clusters: set[str], overview_role: str, prod_role: str
) -> None:
    held = tuple(LeadershipStatus(cluster, cluster in led_clusters) for cluster in ("prod", "staging"))

    with serve_status_page(
        leadership=FakeLeadership(mode, cluster_statuses=held, replica_name="etcd-dr-abc_0123")
    ) as client:
        assert f'Replica etcd-dr-abc <b class="chip">{overview_role}</b>' in client.request("/").body
        assert f'Replica etcd-dr-abc <b class="chip">{prod_role}</b>' in client.request(PROD).body
        assert get_json(client, "prod")["replicas"]["name"] == "etcd-dr-abc_0123"
