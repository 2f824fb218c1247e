"""Tests the layout, live refresh and accessibility of the status page and the monthly report in Chromium."""

from __future__ import annotations

import base64
import re
from collections.abc import Iterator
from dataclasses import replace
from datetime import timedelta
from pathlib import Path

import pytest

from builders.repetition import repeated_statements
from etcd_dr.domain.monthly_report.report import Month, MonthFacts, ReportOrigin, ReportSettings, ReportSigner
from etcd_dr.domain.monthly_report.rules import build_monthly_report
from etcd_dr.domain.readiness.objectives import Objectives
from etcd_dr.domain.snapshots.verification import VerificationResult
from etcd_dr.errors import Failure
from etcd_dr.operator.status import StatusBoard
from etcd_dr.web.monthly_report import render_report
from fakes.catalog import catalog_of, snapshot
from fakes.objectives import with_passed_drill
from fakes.observations import healthy, with_unreachable, without_quorum
from fakes.page_client import TOKEN, PageClient, serve_status_page
from fakes.page_situations import SITUATIONS, quorum_lost
from fakes.status_board import NOW, example_catalog, recent_health_report
from real.peers.chromium import Chromium, Tab, find_chromium
from skips import skip_for_missing_program
from tools.page_pictures import MAX_BYTES, SCREENSHOTS, take_screenshots

pytestmark = pytest.mark.suite("monitoring")


@pytest.fixture(scope="module")
def chromium(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Chromium]:
    program = find_chromium() or skip_for_missing_program("Chromium is missing: run `make tools SUITE=monitoring`")
    with Chromium(program, tmp_path_factory.mktemp("browser")) as browser:
        yield browser


@pytest.fixture
def browser(chromium: Chromium) -> Iterator[Chromium]:
    """Close the tabs after each test, because they would keep refreshing."""
    yield chromium
    for target in chromium.send("Target.getTargets")["targetInfos"]:
        if target["type"] == "page" and target["url"] != "about:blank":
            chromium.send("Target.closeTarget", targetId=target["targetId"])


@pytest.fixture
def client() -> Iterator[PageClient]:
    with serve_status_page() as client:
        yield client


def address(client: PageClient, path: str = "/") -> str:
    return f"http://127.0.0.1:{client.port}{path}"


def refresh(tab: Tab) -> Tab:
    """Trigger a refresh with a visibility change, and wait until it completes."""
    tab.evaluate("delete document.body.dataset.connection; document.dispatchEvent(new Event('visibilitychange'))")
    tab.wait_for("document.body.dataset.connection === 'ok'")
    return tab


_FIND_LOW_CONTRAST_TEXT = """
(() => {
  const parse = (text) => text.match(/[\\d.]+/g).map(Number);
  const luminance = ([r, g, b]) => [r, g, b].map((v) => v / 255)
    .map((v) => v <= 0.03928 ? v / 12.92 : ((v + 0.055) / 1.055) ** 2.4)
    .reduce((sum, v, i) => sum + v * [0.2126, 0.7152, 0.0722][i], 0);
  const background = (element) => {
    for (let at = element; at; at = at.parentElement) {
      const color = parse(getComputedStyle(at).backgroundColor);
      if (color.length === 3 || color[3] > 0) return color;
    }
    return [255, 255, 255];
  };
  const faint = [];
  const walker = document.createTreeWalker(document.body, NodeFilter.SHOW_TEXT);
  while (walker.nextNode()) {
    const element = walker.currentNode.parentElement;
    if (!walker.currentNode.textContent.trim() || element.closest(".unseen, .skip, .store, noscript, title")) continue;
    const style = getComputedStyle(element);
    const foreground = element.closest("svg") ? style.fill : style.color;
    const [a, b] = [luminance(parse(foreground)), luminance(background(element))].sort((x, y) => y - x);
    if ((a + 0.05) / (b + 0.05) < 4.5) faint.push(element.textContent.trim() + " " + foreground);
  }
  return faint;
})()
"""


@pytest.mark.parametrize("path", ["/", *(f"/clusters/{name}" for name in ("prod", "edge-berlin", "edge-oslo", "lab"))])
def test_page_refreshes_without_errors_and_is_legible_on_a_phone(
    browser: Chromium, client: PageClient, path: str
) -> None:
    """The page fits in 360 pixels. Text has a contrast of 4.5:1 (WCAG 2.2 AA) in light and dark mode."""
    tab = refresh(browser.open(address(client, path), width=360, height=740))

    assert tab.console_errors == []
    assert tab.evaluate("getComputedStyle(document.querySelector('main')).maxWidth") != "none"
    assert tab.evaluate("document.documentElement.scrollWidth") <= 360
    assert tab.evaluate(_FIND_LOW_CONTRAST_TEXT) == []
    tab.send("Emulation.setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": "dark"}])
    assert tab.evaluate(_FIND_LOW_CONTRAST_TEXT) == []


_FIND_OVERLAPPING_TEXT = """
(() => {
  // The labels of a narrow table are pseudo-elements, which cannot be measured. Replace them with equal elements.
  for (const cell of document.querySelectorAll("[data-label]")) {
    const style = getComputedStyle(cell, "::before");
    if (style.content === "none") continue;
    const label = Object.assign(document.createElement("span"), { textContent: cell.dataset.label });
    for (const name of ["display", "float", "position", "top", "left", "width", "margin", "fontSize", "fontWeight"]) {
      label.style[name] = style[name];
    }
    cell.dataset.label = "";
    cell.prepend(label);
  }
  const lines = [];
  const walker = document.createTreeWalker(document.querySelector("main"), NodeFilter.SHOW_TEXT);
  while (walker.nextNode()) {
    const node = walker.currentNode;
    const element = node.parentElement;
    const isClipped = element.closest(".unseen, title") || element.closest("thead")?.offsetHeight <= 1;
    if (!node.textContent.trim() || isClipped || !element.checkVisibility()) continue;
    const range = document.createRange();
    range.selectNodeContents(node);
    const gap = element.closest(".ticks") ? 4 : -1; // Times need a gap. The parts of a sentence may touch.
    for (const box of range.getClientRects()) lines.push({ node, box, gap });
  }
  const overlaps = [];
  lines.forEach((a, index) => {
    for (const b of lines.slice(0, index)) {
      const across = Math.min(a.box.right, b.box.right) - Math.max(a.box.left, b.box.left);
      const down = Math.min(a.box.bottom, b.box.bottom) - Math.max(a.box.top, b.box.top);
      if (a.node !== b.node && across > -a.gap && down > 3) overlaps.push([a.node.textContent, b.node.textContent]);
    }
  });
  return overlaps;
})()
"""
_FIND_TABLES_WIDER_THAN_THEIR_CARDS = """
Array.from(document.querySelectorAll(".card")).filter((card) => card.scrollWidth > card.clientWidth).map((card) => card.id)
"""


@pytest.mark.parametrize("width", [320, 390, 660, 840, 900, 1130, 1400])
def test_page_needs_no_sideways_scrolling_and_no_labels_overlap(
    browser: Chromium, client: PageClient, width: int
) -> None:
    """The widths 660, 840 and 1130 are the narrowest of a layout."""
    paths = ["/", "/clusters/edge-berlin", *(f"/clusters/prod?range={name}" for name in ("24h", "7d", "30d", "all"))]
    tab = browser.open("about:blank", width=width, height=800)

    for path in paths:
        tab.navigate(address(client, path))
        tab.evaluate("document.querySelectorAll('details').forEach((details) => { details.open = true; })")

        assert tab.evaluate("document.documentElement.scrollWidth") <= width, path
        assert tab.evaluate(_FIND_TABLES_WIDER_THAN_THEIR_CARDS) == [], path
        assert tab.evaluate(_FIND_OVERLAPPING_TEXT) == [], path


def test_phone_shows_the_revisions_and_does_not_split_options(browser: Chromium, client: PageClient) -> None:
    tab = browser.open(address(client, "/clusters/prod"), width=320, height=740)

    assert tab.evaluate("document.querySelector('#points [data-label=Revision]').checkVisibility()")
    line_counts = tab.evaluate(
        """Array.from(document.querySelectorAll("#vanished .command span"), (word) => {
          const range = document.createRange();
          range.selectNodeContents(word);
          return range.getClientRects().length;
        })"""
    )
    assert set(line_counts) == {1}
    tab.evaluate("getSelection().selectAllChildren(document.querySelector('#vanished .command'))")
    assert tab.evaluate("getSelection().toString()").startswith("etcd-dr objects restore --cluster prod -n shop --")


def test_lost_connection_is_visible_on_a_scrolled_page_and_is_announced_once(browser: Chromium) -> None:
    with serve_status_page() as client:
        tab = refresh(browser.open(address(client, "/clusters/prod"), width=390, height=740))
        tab.evaluate("scrollTo(0, 2000)")
    for _ in range(2):
        tab.evaluate("document.dispatchEvent(new Event('visibilitychange'))")
    tab.wait_for("document.body.dataset.connection === 'lost'")
    tab.evaluate("window.announced = document.querySelector('[role=alert]').firstChild")

    tab.evaluate("{ const realNow = Date.now; Date.now = () => realNow() + 600_000; }")
    tab.evaluate("document.dispatchEvent(new Event('visibilitychange'))")
    tab.wait_for("/1\\dm ago/.test(document.getElementById('lost').innerText)")

    assert tab.evaluate("scrollY") > 1000
    assert first_screen_texts(tab, "[role=alert]")[0].startswith("Connection lost")
    assert tab.evaluate("document.querySelector('[role=alert]').firstChild === window.announced")


_START_DELAYED_REFRESH = """
(async () => {
  const real = window.fetch;
  const staleHtml = await (await real(location.href)).text();
  const waiting = new Promise((resolve) => { window.releaseResponse = resolve; });
  window.fetch = async () => { window.fetch = real; await waiting; return new Response(staleHtml); };
  document.dispatchEvent(new Event("visibilitychange"));
})()
"""


def test_page_shows_changes_and_a_lost_connection_without_reloading(browser: Chromium) -> None:
    """Changes are announced to screen readers, and neither a late response nor a selection keeps old data."""
    with serve_status_page() as client:
        tab = refresh(browser.open(address(client, "/clusters/prod")))
        tab.evaluate(_START_DELAYED_REFRESH)

        client.board.update("prod", catalog=example_catalog(newest="stored"))
        refresh(tab).wait_for("document.querySelector('#recoverable .yes-but') !== null")
        tab.evaluate("window.releaseResponse(), new Promise((resolve) => setTimeout(resolve, 100))")
        assert tab.evaluate("document.querySelector('#recoverable .answer').innerText") == "yes, with warnings"

        tab.evaluate("getSelection().selectAllChildren(document.querySelector('h1 .first'))")
        report = recent_health_report(without_quorum(with_unreachable(healthy(3), "m2", "m3")), "prod")
        client.board.update("prod", report=replace(report, taken_at=NOW))
        refresh(tab).wait_for("document.querySelector('.status.no') !== null")
        assert tab.evaluate("typeof window.releaseResponse") == "function", "the page was reloaded"
        assert tab.evaluate("document.title").startswith("Quorum lost: prod")
        assert (
            tab.evaluate("document.getElementById('said').textContent")
            == "prod: Quorum lost. Recoverable now: yes, with warnings"
        )
        assert "etcd-dr restore --cluster prod" in tab.evaluate("document.querySelector('#status').innerText")

    for _ in range(2):
        tab.evaluate("document.dispatchEvent(new Event('visibilitychange'))")
    tab.wait_for("!document.getElementById('lost').hidden && document.body.dataset.connection === 'lost'")
    assert "Connection lost. This page was last updated at 03:12:40 UTC" in tab.evaluate(
        "document.getElementById('lost').innerText"
    )

    assert tab.evaluate("document.title").startswith("Connection lost")

    tab.evaluate("{ const realNow = Date.now; Date.now = () => realNow() + 600_000; }")
    tab.wait_for("document.querySelector('.status.overdue') !== null")
    assert re.match(
        r"Health check overdue. Checked 1\dm ago", tab.evaluate("document.getElementById('checked').innerText")
    )
    assert tab.evaluate("document.querySelector('h1 .first').innerText") == "Last known: Quorum lost"


_FIND_LARGEST_TEXT = """
(() => {
  const size = (element) => parseFloat(getComputedStyle(element).fontSize);
  const hasText = (element) => Array.from(element.childNodes).some((node) => node.nodeValue?.trim());
  const elements = Array.from(document.querySelectorAll("body *")).filter((e) => hasText(e) && e.checkVisibility());
  const largest = Math.max(...elements.map(size));
  return elements.filter((element) => size(element) === largest).map((element) => element.innerText.trim());
})()
"""


def first_screen_texts(tab: Tab, selector: str) -> list[str]:
    """Return the text of each matching element that is entirely visible without scrolling."""
    return tab.evaluate(
        f"""Array.from(document.querySelectorAll({selector!r})).filter((element) => {{
          const box = element.getBoundingClientRect();
          const fits = box.top >= 0 && box.left >= 0 && box.bottom <= innerHeight && box.right <= innerWidth;
          return fits && element.checkVisibility();
        }}).map((element) => element.innerText.trim())"""
    )


@pytest.mark.parametrize("path", ["/", "/clusters/prod"])
def test_first_screen_of_an_outage_has_the_cause_the_members_the_risk_and_one_command(
    browser: Chromium, path: str
) -> None:
    """An open disclosure element stays open when the page is updated."""
    with serve_status_page(StatusBoard([quorum_lost(voters=7)])) as client:
        tab = refresh(browser.open(address(client, path), width=1280, height=800))

        assert tab.evaluate(_FIND_LARGEST_TEXT) == first_screen_texts(tab, "h1 .first") == ["Quorum lost"]
        assert [text.split()[0] for text in first_screen_texts(tab, ".badges li")] == [f"m{n}" for n in range(1, 8)]
        assert "13 min of writes" in first_screen_texts(tab, "#at-risk")[0]
        assert first_screen_texts(tab, ".command") == ["etcd-dr restore --cluster prod"]
        assert repeated_statements(tab.evaluate("document.body.innerText")) == []

        tab.evaluate("document.querySelector('.lead summary').click()")
        client.clock.advance(60)
        refresh(tab).wait_for("document.getElementById('at-risk').innerText.includes('14 min')")

        assert tab.evaluate("Array.from(document.querySelectorAll('details[open]'), (details) => details.id)") == [
            "problem-quorum.lost-1"
        ]


def test_page_works_without_javascript(browser: Chromium, client: PageClient) -> None:
    tab = browser.open("about:blank")
    tab.disable_scripts()
    tab.navigate(address(client, "/clusters/staging"))

    tab.evaluate("document.getElementById('deferred-summary').click()")
    text = " ".join(name for _, name in tab.roles())

    assert "yes, with warnings" in text
    assert "etcd-dr drill run --cluster staging" in text
    assert tab.console_errors == []


def test_page_has_landmarks_headings_and_labels_for_screen_readers(browser: Chromium, client: PageClient) -> None:
    tab = refresh(browser.open(address(client, "/clusters/prod")))

    roles = tab.roles()

    role_names = {role for role, _ in roles}
    assert {"banner", "main", "contentinfo", "table", "columnheader", "rowheader", "status"} <= role_names
    headings = [name for role, name in roles if role == "heading"]
    assert tab.evaluate("document.querySelector('h1, h2').tagName") == "H1"
    assert "prod Healthy" in headings
    headings.remove("prod Healthy")
    first = ["Members", "Deleted objects", "Restore points"]
    assert headings == [*first, "Database usage", "Drills", "Schedule and store"]
    assert [name for role, name in roles if role in ("link", "button", "img", "image") and not name.strip()] == []


def test_keyboard_navigation_keeps_the_focus_across_a_refresh(browser: Chromium, client: PageClient) -> None:
    """The tab order is the skip link, the header, the suggested commands and the clusters."""
    tab = refresh(browser.open(address(client)))

    tab.press("Tab")
    first = tab.evaluate("document.activeElement.textContent")
    controls = tab.evaluate("document.querySelectorAll('.lead > .next .copy, #status summary').length")
    for _ in range(
        controls + 3
    ):  # The link in the header, the cluster in an outage, its controls, and the next cluster.
        tab.press("Tab")
    focused_id = tab.evaluate("document.activeElement.id")
    client.board.update("prod", store_failure=Failure("store.unreachable", "connection refused"))
    refresh(tab)
    tab.wait_for("document.querySelector('#to-prod').closest('tr').classList.contains('unknown')")

    assert first == "Skip to main content"
    assert focused_id == "to-edge-oslo"
    assert tab.evaluate("document.activeElement.id") == focused_id
    tab.press("Enter")
    tab.wait_for("location.pathname === '/clusters/edge-oslo'")


def test_a_command_can_be_copied(browser: Chromium, client: PageClient) -> None:
    """The button copies only the command, without the surrounding sentence."""
    tab = refresh(browser.open(address(client, "/clusters/edge-berlin")))

    label = tab.evaluate("document.querySelector('#status .copy').getAttribute('aria-label')")
    tab.evaluate("document.querySelector('#status .copy').click()")

    assert label == "Copy etcd-dr restore --cluster edge-berlin"
    tab.wait_for("/copied|selected/.test(document.querySelector('#status .copy').textContent)")


def test_user_signs_in_and_out(browser: Chromium, tmp_path: Path) -> None:
    """Scripts cannot read the session cookie, but live refresh works with it."""
    token_file = tmp_path / "token"
    token_file.write_text(TOKEN)
    with serve_status_page(token_file=token_file) as client:
        tab = browser.open(address(client, "/clusters/prod?range=7d#points"))
        assert tab.evaluate("document.querySelector('h1').textContent") == "Sign in to etcd-dr"

        tab.evaluate(f"document.getElementById('token').value = {TOKEN!r}; document.forms[0].submit()")
        tab.wait_for("document.getElementById('members') !== null")
        refresh(tab)

        assert tab.evaluate("location.href") == address(client, "/clusters/prod?range=7d#points")
        assert tab.evaluate("document.cookie") == ""
        tab.evaluate("document.querySelector('footer form').submit()")
        tab.wait_for("document.getElementById('token') !== null")


def test_documentation_screenshots_can_be_generated(tmp_path: Path) -> None:
    written = take_screenshots(tmp_path)

    assert [path.name for path in written] == list(SCREENSHOTS)
    assert all(path.read_bytes().startswith(b"\x89PNG") and path.stat().st_size < MAX_BYTES for path in written)


def test_report_with_many_failures_fits_a_phone_and_two_printed_pages(browser: Chromium, tmp_path: Path) -> None:
    """The month has a gap and a damaged backup every other day, and daily drills of which some failed."""
    month = Month(2026, 10, "Europe/Berlin")
    hour = timedelta(hours=1)
    page = tmp_path / "etcd-backups-2026-10-prod.html"
    hours = [n for n in range(745) if n % 48 not in range(5, 12)]
    snapshots = [snapshot(month.start + n * hour, state="damaged" if n % 48 == 30 else "verified") for n in hours]
    passed = with_passed_drill(snapshots[0], seconds=1000).verifications[-1]
    failed = passed.replace(
        result=VerificationResult.FAILED, detail="etcd 3.5.30 does not run on it: panic: freepages " * 5
    )
    drills = tuple(
        (str(snapshots[0].id), (passed if n % 6 else failed).replace(at=month.start + 24 * n * hour)) for n in range(31)
    )
    facts = MonthFacts(month=month, now=month.end, catalog=catalog_of(*snapshots), drills=drills)
    report = build_monthly_report(facts, ReportSettings(objectives=Objectives(rpo=2 * hour, rto=hour / 4)))
    key = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAILjAMXVl7RN40auRBwxz06qo8gbUXFmDJp6bTilsHhIv"
    signer = ReportSigner("operator@prod", key)
    origin = ReportOrigin("root@node-1", "0.1.0", "s3://backups/v1/prod/", "one of each of 24 hours", signer)
    page.write_text(render_report(report, origin, file=page.name), encoding="utf-8")

    phone = browser.open(page.as_uri(), width=390, height=844)

    pdf = phone.send("Page.printToPDF", preferCSSPageSize=True)["data"]
    assert phone.evaluate("document.documentElement.scrollWidth") == 390
    assert phone.console_errors == []
    assert base64.b64decode(pdf).count(b"/Type /Page\n") == 2


@pytest.mark.parametrize("situation", ["healthy", "quorum lost"])
def test_command_instructions_do_not_touch_the_figures(browser: Chromium, situation: str) -> None:
    with serve_status_page(StatusBoard([SITUATIONS[situation]()])) as client:
        tab = browser.open(address(client, "/clusters/prod"))
        note, figures = (
            tab.evaluate(f"document.querySelector('{selector}').getBoundingClientRect().toJSON()")
            for selector in ("#command-instructions", ".figures")
        )

    assert max(note["top"] - figures["bottom"], figures["top"] - note["bottom"]) >= 8
