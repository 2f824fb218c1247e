"""What the status page shows before, during and after an outage, and how old it says that information is."""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import fields, replace
from datetime import timedelta
from html import unescape

import pytest

from builders.operator import OperatorHarness
from builders.repetition import repeated_statements
from etcd_dr.domain.findings import Finding, Severity
from etcd_dr.domain.health.explanations import OUTAGE_CODES, RESCUE_CODES
from etcd_dr.domain.health.findings.evaluation import finding_codes
from etcd_dr.domain.recovery.execution.status import MonitoredRecoveryState
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.operator.controller import initial_cluster_state
from etcd_dr.operator.status import ClusterState, StatusBoard
from etcd_dr.web.cluster_status import HEADLINES, cluster_status
from fakes.page_client import PageClient, serve_status_page
from fakes.page_situations import (
    RECOVERY_ID,
    SITUATIONS,
    healthy_cluster,
    quorum_lost,
    store_unreachable,
    with_recovery,
)
from fakes.status_board import NOW

PROD = "/clusters/prod"
RESTORE = "etcd-dr restore --cluster prod"
_INVISIBLE = re.compile(r"<(head|svg|caption)\b.*?</\1>|<(span|section)\b[^>]* hidden>.*?</\2>", re.S)
_INNERMOST_DISCLOSURE = re.compile(r"<details[^>]*>(<summary[^\n]*?</summary>)(?:(?!<details).)*?</details>", re.S)
_LINE_BREAK = re.compile(
    r'</?(?:p|li|div|h\d|t[dhr]|d[dt]|br|small|summary)\b[^>]*>|<code class="command">|</code></span>'
)


@pytest.fixture(scope="module")
def client() -> Iterator[PageClient]:
    with serve_status_page(StatusBoard([healthy_cluster()])) as client:
        yield client


def screen(client: PageClient, path: str, state: ClusterState | None = None) -> str:
    """Return the text that a browser shows while all disclosure elements are closed, with one block on each line."""
    if state is not None:
        client.board.update("prod", **{field.name: getattr(state, field.name) for field in fields(state)[1:]})
    response = client.request(path)
    assert response.status == 200
    page = _INVISIBLE.sub("", response.body)
    while "<details" in page:
        page = _INNERMOST_DISCLOSURE.sub(r"\1", page)
    lines = unescape(re.sub(r"<[^>]*>", "", _LINE_BREAK.sub("\n", page))).splitlines()
    return "\n".join(" ".join(line.split()) for line in lines if line.strip())


def commands_above_the_tables(text: str) -> list[str]:
    return re.findall(r"^etcd-dr [a-z].*", text.partition("\nMembers\n")[0], re.M)


def checked_earlier(state: ClusterState, *, seconds: float) -> ClusterState:
    return replace(state, report=replace(state.report, taken_at=NOW - timedelta(seconds=seconds + 2), seconds=2.0))


@pytest.mark.parametrize("path", ["/", PROD])
@pytest.mark.parametrize("situation", SITUATIONS)
def test_no_sentence_or_command_appears_twice(client: PageClient, situation: str, path: str) -> None:
    assert repeated_statements(screen(client, path, SITUATIONS[situation]())) == []


@pytest.mark.parametrize("situation", SITUATIONS)
def test_overview_does_not_repeat_a_problem_that_clusters_share(situation: str) -> None:
    states = [replace(SITUATIONS[situation](), cluster=name) for name in ("a", "b", "c")]

    with serve_status_page(StatusBoard(states)) as client:
        assert repeated_statements(screen(client, "/")) == []


@pytest.mark.parametrize("path", ["/", PROD])
@pytest.mark.parametrize(
    ("situation", "headline"),
    [
        ("healthy", "Healthy"),
        ("one member down", "One member is unreachable\nNo fault tolerance"),
        ("quorum lost", "Quorum lost"),
        ("all members down", "No member is responding"),
        ("store unreachable", "Store is unreachable"),
        ("one member down and store unreachable", "Store is unreachable\nNo fault tolerance"),
        ("during a restore", "No member is responding\nRecovery in progress"),
        ("failed restore", "Quorum lost\nRecovery failed"),
        ("after a restore", "Healthy"),
    ],
)
def test_headline_states_what_is_broken(client: PageClient, situation: str, headline: str, path: str) -> None:
    assert re.search(f"^(prod )?{headline}", screen(client, path, SITUATIONS[situation]()), re.M)


def test_every_outage_and_data_loss_has_a_headline() -> None:
    data_loss_codes = {code for code in finding_codes() if Finding(code, Severity.CRITICAL, "").is_data_loss}

    assert (OUTAGE_CODES | data_loss_codes) - HEADLINES.keys() == set()


@pytest.mark.parametrize("path", ["/", PROD])
@pytest.mark.parametrize(
    ("situation", "command"),
    [
        ("quorum lost", RESTORE),
        ("all members down", RESTORE),
        ("quorum lost and store unreachable", RESTORE),
        ("during a restore", f"etcd-dr recover status --cluster prod {RECOVERY_ID}"),
    ],
)
def test_outage_shows_one_command_and_no_advice_that_can_wait(
    client: PageClient, situation: str, command: str, path: str
) -> None:
    text = screen(client, path, SITUATIONS[situation]())

    assert commands_above_the_tables(text) == [command]
    assert "etcd-dr drill run" not in text
    assert "trust.signers" not in text


@pytest.mark.parametrize("code", sorted(RESCUE_CODES))
def test_outage_does_not_hide_any_step_that_saves_data(client: PageClient, code: str) -> None:
    steps = hint("Copy the file:", ShellCommand("cp db /safe"), "Do not restart etcd before that.")
    state = quorum_lost()
    findings = (*state.report.findings, Finding(code, Severity.CRITICAL, "the only copy is open", steps, member="m1"))

    text = screen(client, PROD, replace(state, report=replace(state.report, findings=findings)))

    assert "Copy the file:\ncp db /safe\nDo not restart etcd before that." in text


def test_damaged_recovery_record_does_not_hide_the_command_for_an_outage(client: PageClient) -> None:
    text = screen(client, PROD, with_recovery(quorum_lost(), MonitoredRecoveryState.DAMAGED))

    assert RESTORE in commands_above_the_tables(text)


@pytest.mark.parametrize("recovery_state", MonitoredRecoveryState)
def test_every_state_of_a_recovery_is_shown(client: PageClient, recovery_state: MonitoredRecoveryState) -> None:
    assert RECOVERY_ID in screen(client, PROD, with_recovery(healthy_cluster(), recovery_state))


@pytest.mark.parametrize("path", ["/", PROD])
def test_outage_does_not_hide_an_unreachable_store(client: PageClient, path: str) -> None:
    text = screen(client, path, store_unreachable(quorum_lost()))

    assert "refused by s3.example.net:443" in text
    assert "Data at risk\nunknown" in text


@pytest.mark.parametrize("situation", SITUATIONS)
def test_every_reason_and_finding_is_on_the_page_or_explained_by_its_cause(client: PageClient, situation: str) -> None:
    state = SITUATIONS[situation]()
    screen(client, PROD, state)

    page = unescape(client.request(PROD).body)

    findings = (*state.report.findings, *state.readiness(NOW).reasons)
    assert [finding.code for finding in findings if finding.summary not in page and finding.code not in page] == []


@pytest.mark.parametrize("path", ["/", PROD])
def test_age_is_that_of_the_health_check_and_not_of_the_page(client: PageClient, path: str) -> None:
    """The members can fail right after a check. The page must not present that check as the current state."""
    text = screen(client, path, checked_earlier(healthy_cluster(), seconds=15))

    assert "15s ago" in text
    assert f"{NOW:%H:%M:%S}" not in text
    assert not re.search(r"\blive\b|overdue", text)


@pytest.mark.parametrize("path", ["/", PROD])
def test_result_of_an_overdue_check_is_labeled_as_the_last_known_state(client: PageClient, path: str) -> None:
    text = screen(client, path, checked_earlier(healthy_cluster(), seconds=60))

    assert "overdue" in text
    assert "Last known: Healthy" in text


@pytest.mark.parametrize(
    ("interval_seconds", "age_seconds", "is_overdue"),
    [(30, 43, False), (30, 44, True), (300, 310, False), (5, 20, True), (30, -3600, True)],
)
def test_check_is_overdue_after_its_interval_and_timeout(
    interval_seconds: int, age_seconds: int, is_overdue: bool
) -> None:
    state = replace(healthy_cluster(), health_interval=timedelta(seconds=interval_seconds))

    status = cluster_status(checked_earlier(state, seconds=age_seconds), now=NOW)

    assert status.is_overdue is is_overdue


def test_operator_publishes_the_configured_interval_and_timeout(operator: OperatorHarness) -> None:
    target = operator.controller.scope.target
    health = target.health.model_copy(update={"interval": timedelta(minutes=2), "timeout": timedelta(seconds=9)})

    state = initial_cluster_state(replace(target, health=health), now=NOW, reading_interval=timedelta(minutes=5))

    assert (state.health_interval, state.health_timeout) == (health.interval, health.timeout)


def test_cluster_is_not_healthy_before_its_first_check(client: PageClient) -> None:
    text = screen(client, PROD, replace(healthy_cluster(), report=None))

    assert "Not checked yet" in text
    assert "Healthy" not in text


@pytest.mark.parametrize(
    ("situation", "title"),
    [
        ("healthy", "Healthy: prod"),
        ("one member down", "One member is unreachable, No fault tolerance: prod"),
        ("store unreachable", "Store is unreachable, Snapshots are failing: prod"),
    ],
)
def test_overview_states_the_problems_in_its_title_and_announcement(
    client: PageClient, situation: str, title: str
) -> None:
    text = screen(client, "/", SITUATIONS[situation]())

    page = client.request("/").body
    assert f"<title>{title} · etcd-dr" in page
    assert f'data-say="{title}"' in page
    assert title.removesuffix(": prod").split(", ")[-1] in text


def test_trailing_slash_is_ignored(client: PageClient) -> None:
    assert screen(client, f"{PROD}/") == screen(client, PROD)


@pytest.mark.parametrize("is_restarted", [False, True])
def test_members_keep_their_names_if_none_responds(operator: OperatorHarness, is_restarted: bool) -> None:
    """The names come from an earlier health check, or else from the newest snapshot."""
    if is_restarted:
        operator.check_schedule()
    else:
        operator.controller.check_health()
    operator.stop_etcd()

    operator.controller.check_health()

    status = cluster_status(operator.scope.state, now=operator.clock.now())
    assert [(badge.name, badge.status) for badge in status.members] == [(f"m{n}", "not responding") for n in (1, 2, 3)]
