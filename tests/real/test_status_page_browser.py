"""Status page and monthly report in a real browser: no complaint, renewal, and service to who cannot see or script."""

from __future__ import annotations

import base64
from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path

import pytest

from etcd_dr.domain.readiness.objectives import Objectives
from etcd_dr.domain.readiness.report import Month, MonthFacts, ReportOrigin, ReportSettings, ReportSigner
from etcd_dr.domain.readiness.report_rules import build_monthly_report
from etcd_dr.domain.snapshots.verification import VerificationResult
from etcd_dr.errors import Failure
from etcd_dr.web.monthly_report import render_report
from fakes.catalog import catalog_of, snapshot
from fakes.objectives import drilled
from fakes.observations import healthy, silent, without_quorum
from fakes.page_client import TOKEN, PageClient, served
from fakes.status_board import kept, report_of
from real.peers.chromium import Chromium, Tab, find_chromium
from tools.page_pictures import MAX_BYTES, SCREENSHOTS, take_screenshots

PROGRAM = find_chromium()
pytestmark = pytest.mark.skipif(
    PROGRAM is None, reason="no chromium on PATH or in .tools: run `make tools-all`, or install it"
)


@pytest.fixture(scope="module")
def chromium(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Chromium]:
    assert PROGRAM is not None
    with Chromium(PROGRAM, tmp_path_factory.mktemp("browser")) as browser:
        yield browser


@pytest.fixture
def browser(chromium: Chromium) -> Iterator[Chromium]:
    """The tabs of a test are closed after it: they would go on renewing themselves."""
    yield chromium
    for target in chromium.ask("Target.getTargets")["targetInfos"]:
        if target["type"] == "page" and target["url"] != "about:blank":
            chromium.ask("Target.closeTarget", targetId=target["targetId"])


@pytest.fixture
def client() -> Iterator[PageClient]:
    with served() as client:
        yield client


def address(client: PageClient, path: str = "/") -> str:
    return f"http://127.0.0.1:{client.port}{path}"


def renewed(tab: Tab) -> Tab:
    """Wait until the page has renewed itself; it is told that somebody looks at it again, so that nobody waits long."""
    tab.value(
        "document.getElementById('live').className = 'live'; document.dispatchEvent(new Event('visibilitychange'))"
    )
    tab.wait_for("document.getElementById('live').classList.contains('renewed')")
    return tab


_FAINT_TEXTS = """
(() => {
  const parse = (text) => text.match(/[\\d.]+/g).map(Number);
  const light = ([r, g, b]) => [r, g, b].map((v) => v / 255)
    .map((v) => v <= 0.03928 ? v / 12.92 : ((v + 0.055) / 1.055) ** 2.4)
    .reduce((sum, v, i) => sum + v * [0.2126, 0.7152, 0.0722][i], 0);
  const ground = (element) => {
    for (let at = element; at; at = at.parentElement) {
      const colour = parse(getComputedStyle(at).backgroundColor);
      if (colour.length === 3 || colour[3] > 0) return colour;
    }
    return [255, 255, 255];
  };
  const faint = [];
  const walker = document.createTreeWalker(document.body, NodeFilter.SHOW_TEXT);
  while (walker.nextNode()) {
    const element = walker.currentNode.parentElement;
    if (!walker.currentNode.textContent.trim() || element.closest(".unseen, .skip, .store, noscript, title")) continue;
    const style = getComputedStyle(element);
    const ink = element.closest("svg") ? style.fill : style.color;
    const [a, b] = [light(parse(ink)), light(ground(element))].sort((x, y) => y - x);
    if ((a + 0.05) / (b + 0.05) < 4.5) faint.push(element.textContent.trim() + " " + ink);
  }
  return faint;
})()
"""


@pytest.mark.parametrize("path", ["/", *(f"/clusters/{name}" for name in ("prod", "edge-berlin", "edge-oslo", "lab"))])
def test_page_renews_without_a_complaint_on_a_phone_and_is_legible(
    browser: Chromium, client: PageClient, path: str
) -> None:
    """360 pixels are enough; all text stands out 4.5 to 1 (WCAG 2.2, AA), in light and in dark."""
    tab = renewed(browser.open(address(client, path), width=360, height=740))

    assert tab.complaints == []
    assert tab.value("getComputedStyle(document.querySelector('main')).maxWidth") != "none"
    assert tab.value("document.documentElement.scrollWidth") <= 360
    assert tab.value(_FAINT_TEXTS) == []
    tab.ask("Emulation.setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": "dark"}])
    assert tab.value(_FAINT_TEXTS) == []


_ASK_AND_KEEP_WAITING = """
(async () => {
  const real = window.fetch;
  const asItIs = await (await real(location.href)).text();
  const waiting = new Promise((go) => { window.letGo = go; });
  window.fetch = async () => { window.fetch = real; await waiting; return new Response(asItIs); };
  document.dispatchEvent(new Event("visibilitychange"));
})()
"""


def test_what_happens_is_on_the_page_without_a_reload_and_so_is_a_lost_connection(browser: Chromium) -> None:
    """The verdict follows, and a screen reader is told; an answer that was overtaken undoes nothing."""
    with served() as client:
        tab = renewed(browser.open(address(client, "/clusters/prod")))
        tab.value(_ASK_AND_KEEP_WAITING)

        client.board.update("prod", catalog=kept(newest="stored"))
        renewed(tab).wait_for("document.querySelector('#verdict.yes-but') !== null")
        tab.value("window.letGo(), new Promise((go) => setTimeout(go, 100))")
        assert tab.value("document.querySelector('#verdict.yes-but') && document.title").startswith(
            "yes, with warnings: prod"
        )

        client.board.update("prod", report=report_of(without_quorum(silent(healthy(3), "m2", "m3")), "prod"))
        renewed(tab).wait_for("document.querySelector('#verdict .quorum.no') !== null")
        assert tab.value("typeof window.letGo") == "function", "the page was not loaded anew"
        assert (
            tab.value("document.getElementById('said').textContent")
            == "prod, recoverable now: yes, with warnings; quorum: lost"
        )
        assert "etcd-dr recover assess --cluster prod" in tab.value("document.querySelector('#verdict').innerText")

    for _ in range(2):
        tab.value("document.dispatchEvent(new Event('visibilitychange'))")
    tab.wait_for("!document.getElementById('lost').hidden && document.body.classList.contains('stopped')")
    assert "Connection lost. This page was last updated at 03:12:40 UTC" in tab.value(
        "document.getElementById('lost').innerText"
    )


def test_without_scripts_everything_is_there(browser: Chromium, client: PageClient) -> None:
    """The essentials are served, and the browser is asked to load the page again."""
    tab = browser.open("about:blank")
    tab.without_scripts()
    tab.go(address(client, "/clusters/staging"))

    told = " ".join(name for _, name in tab.roles())

    assert "yes, with warnings" in told
    assert "etcd-dr drill run --cluster staging" in told
    assert tab.complaints == []


def test_a_screen_reader_finds_its_way(browser: Chromium, client: PageClient) -> None:
    """Landmarks, one heading for each section, tables with headers, pictures with words."""
    tab = renewed(browser.open(address(client, "/clusters/prod")))

    roles = tab.roles()

    named = {role for role, _ in roles}
    assert {"banner", "main", "contentinfo", "table", "columnheader", "rowheader", "status"} <= named
    headings = [name for role, name in roles if role == "heading"]
    assert headings[0].startswith("prod")
    assert "Recoverable now: yes" in headings[0]
    first = ["Findings", "Members", "Deleted objects", "Restore points"]
    assert headings[1:] == [*first, "Database usage", "Drills", "Schedule and store"]
    assert [name for role, name in roles if role in ("link", "button", "img", "image") and not name.strip()] == []


def test_the_keyboard_reaches_what_can_be_followed(browser: Chromium, client: PageClient) -> None:
    """First the way past the top, then what to do first, then a cluster; and a renewal does not take the focus away."""
    tab = renewed(browser.open(address(client)))

    tab.press("Tab")
    first = tab.value("document.activeElement.textContent")
    copy_buttons = tab.value("document.querySelectorAll('#tally .copy').length")
    for _ in range(copy_buttons + 2):  # The link in the header, each command of the alarm, and the first cluster.
        tab.press("Tab")
    reached = tab.value("document.activeElement.id")
    client.board.update("prod", store_failure=Failure("store.unreachable", "connection refused"))
    renewed(tab)
    tab.wait_for("document.querySelector('#to-prod').closest('tr').classList.contains('unknown')")

    assert first == "Skip to main content"
    assert reached == "to-edge-berlin"
    assert tab.value("document.activeElement.id") == reached
    tab.press("Enter")
    tab.wait_for("location.pathname === '/clusters/edge-berlin'")


def test_a_command_can_be_copied(browser: Chromium, client: PageClient) -> None:
    """By one press; the command alone, without the sentence around it."""
    tab = renewed(browser.open(address(client, "/clusters/staging")))

    label = tab.value("document.querySelector('#verdict .copy').getAttribute('aria-label')")
    tab.value("document.querySelector('#verdict .copy').click()")

    assert label == "Copy etcd-dr drill run --cluster staging"
    tab.wait_for("/copied|selected/.test(document.querySelector('#verdict .copy').textContent)")


def test_a_person_signs_in_and_out(browser: Chromium, tmp_path: Path) -> None:
    """The form, a session in a cookie that scripts cannot read, live renewal with it, and the way out."""
    token_file = tmp_path / "token"
    token_file.write_text(TOKEN)
    with served(token_file=token_file) as client:
        tab = browser.open(address(client, "/clusters/prod"))
        assert tab.value("document.querySelector('h1').textContent") == "Sign in to etcd-dr"

        tab.value(f"document.getElementById('token').value = {TOKEN!r}; document.forms[0].submit()")
        tab.wait_for("document.getElementById('clusters') !== null")
        renewed(tab)

        assert tab.value("document.cookie") == ""
        tab.value("document.querySelector('footer form').submit()")
        tab.wait_for("document.getElementById('token') !== null")


def test_the_pictures_of_the_documentation_can_be_drawn(tmp_path: Path) -> None:
    """Each is there, small enough for a repository, and as wide as it says."""
    written = take_screenshots(tmp_path)

    assert [path.name for path in written] == list(SCREENSHOTS)
    assert all(path.read_bytes().startswith(b"\x89PNG") and path.stat().st_size < MAX_BYTES for path in written)


def test_report_of_a_troubled_month_fits_a_phone_and_two_sheets_of_paper(browser: Chromium, tmp_path: Path) -> None:
    """A gap and a damaged backup on every other day, and a drill on each, some of which failed."""
    month, hour, page = (
        Month(2026, 10, "Europe/Berlin"),
        timedelta(hours=1),
        tmp_path / "etcd-backups-2026-10-prod.html",
    )
    hours = [n for n in range(745) if n % 48 not in range(5, 12)]
    taken = [snapshot(month.start + n * hour, state="damaged" if n % 48 == 30 else "proven") for n in hours]
    passed = drilled(taken[0], seconds=1000).verifications[-1]
    failed = passed.replace(
        result=VerificationResult.FAILED, detail="etcd 3.5.30 does not run on it: panic: freepages " * 5
    )
    drills = tuple(
        (str(taken[0].id), (passed if n % 6 else failed).replace(at=month.start + 24 * n * hour)) for n in range(31)
    )
    facts = MonthFacts(month=month, now=month.end, catalog=catalog_of(*taken), drills=drills)
    report = build_monthly_report(facts, ReportSettings(objectives=Objectives(rpo=2 * hour, rto=hour / 4)))
    key = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAILjAMXVl7RN40auRBwxz06qo8gbUXFmDJp6bTilsHhIv"
    signer = ReportSigner("operator@prod", key)
    origin = ReportOrigin("root@node-1", "0.1.0", "s3://backups/v1/prod/", "one of each of 24 hours", signer)
    page.write_text(render_report(report, origin, file=page.name), encoding="utf-8")

    phone = browser.open(page.as_uri(), width=390, height=844)

    printed = phone.ask("Page.printToPDF", preferCSSPageSize=True)["data"]
    assert (phone.value("document.documentElement.scrollWidth"), phone.complaints) == (390, [])
    assert base64.b64decode(printed).count(b"/Type /Page\n") == 2
