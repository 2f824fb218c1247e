"""How pages are written: templates and their filters, which make words of values and find commands in sentences; and the page
of a monthly report.

- Everything that a template prints is escaped, and control and other invisible characters are shown as escapes: a
  key, a member or an object of a bucket may be called anything.
- A monthly report is one file: nothing in it is loaded from elsewhere, nothing runs, and it prints. It has the style
  of the status page, and rules of its own for paper. Long lists are cut, and say so: the whole of them is in the JSON
  file beside the page.
- The line of its month is drawn in percent, so that it fits any width. Patterns repeat what colours say, for paper without them.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from functools import cache, partial
from importlib.resources import files
from typing import Any

from jinja2 import Environment, PackageLoader, StrictUndefined, Template
from markupsafe import Markup

from etcd_dr.domain.readiness.report import Month, MonthlyReport, ReportOrigin
from etcd_dr.domain.readiness.rpo_history import Stretch
from etcd_dr.domain.snapshots.proof import ProofResult
from etcd_dr.domain.text import age, duration, is_ahead, long_duration, plain, size
from etcd_dr.domain.timestamps import time_document
from etcd_dr.hints import ShellCommand, hint, hint_parts
from etcd_dr.paste import Paste

DASH = "\N{EN DASH}"
_LABELS = {
    "unproven": "unverified",
    "obstacle": "blocker",
    "doubt": "unknown",
    "reservation": "warning",
}
_MOST_GAPS = 8
_MOST_DRILLS = 31
_MOST_ODD = 6
_TICKS = (1, 5, 10, 15, 20, 25, 30)
_BAR_HEIGHT = 34
_LEAST_WIDTH = 0.35
"""What lasts for minutes is still seen, in percent of the month."""


@cache
def _environment() -> Environment:
    environment = Environment(
        loader=PackageLoader("etcd_dr.web", "templates"),
        autoescape=True,
        undefined=StrictUndefined,
        trim_blocks=True,
        lstrip_blocks=True,
        finalize=_visible,
        auto_reload=False,
    )
    environment.filters |= _FILTERS
    return environment


def template(name: str) -> Template:
    """Return a template, which is compiled once for the process, and may be rendered in any thread."""
    return _environment().get_template(name)


def commands(text: str, cluster: str = "") -> list[tuple[str, str]]:
    """Return the parts of a hint, each with its CSS class: `command`, or none for a sentence.

    Commands get the `--cluster` option.
    """
    parts = hint_parts(Paste({"cluster": cluster or None}).completed(text))
    return [(part.text, "command") if isinstance(part, ShellCommand) else (f"{part} ", "") for part in parts]


def with_command(sentence: str, line: str) -> str:
    """Return a hint that consists of a sentence and a command."""
    return hint(sentence, ShellCommand(line))


def label(value: str) -> str:
    """Return the text to display for an enumerated value of the API."""
    return _LABELS.get(value, value)


def clock(moment: datetime | None) -> str:
    """Return a moment to the minute: `2026-08-20 03:00 UTC`."""
    return "never" if moment is None else moment.astimezone(UTC).strftime("%Y-%m-%d %H:%M UTC")


def second(moment: datetime) -> str:
    """Return a moment to the second, as `--at` takes it: `2026-08-20 03:00:07`."""
    return moment.astimezone(UTC).strftime("%Y-%m-%d %H:%M:%S")


def ago(moment: datetime, now: datetime) -> str:
    """Return an age as the script writes it, too: `5m ago`, `in 5m`."""
    text = age(moment, now=now)
    return text if text.startswith("in ") else f"{text} ago"


def length(value: timedelta | float | None, words: Callable[[timedelta], str] = duration) -> str:
    """Return a duration, from seconds as well; a dash where it is not known."""
    if value is None:
        return DASH
    return words(value if isinstance(value, timedelta) else timedelta(seconds=value))


def number(value: int | None) -> str:
    """Return a count as it can be pasted; a dash where it is not known."""
    return DASH if value is None else str(value)


def share(value: float | None) -> str:
    """Return a share in percent that never says 100 % of what is less."""
    if value is None:
        return DASH
    return "100 %" if value >= 1 else f"{min(round(value * 100, 2), 99.99):g} %"


def _visible(value: Any) -> Any:
    return plain(value) if isinstance(value, str) and not isinstance(value, Markup) else value


_FILTERS: dict[str, Any] = {
    "label": label,
    "with_command": with_command,
    "ago": ago,
    "clock": clock,
    "commands": commands,
    "count_of": len,
    "is_ahead": lambda moment, now: is_ahead(moment, now=now),
    "length": length,
    "long_length": partial(length, words=long_duration),
    "machine_time": time_document,
    "number": number,
    "second": second,
    "share": share,
    "size": size,
}


def render_report(report: MonthlyReport, origin: ReportOrigin, *, file: str) -> str:
    """Return the page. `file` is the name that it will have: the commands on it say so."""
    month = report.month
    page = template(
        "report.html"
    ).render(
        style=Markup((files("etcd_dr.web") / "static" / "page.css").read_text(encoding="utf-8")),  # noqa: S704 - it is ours
        r=report,
        origin=origin,
        file=file,
        when=_Clock(month),
        line=_line_of(report),
        gaps=_cut(sorted(report.gaps, key=lambda gap: gap.length, reverse=True), _MOST_GAPS),
        unknown=_cut(sorted(report.unknown, key=lambda gap: gap.length, reverse=True), _MOST_GAPS // 2),
        drills=report.drills[:_MOST_DRILLS],
        odd=[
            (title, _cut(found, _MOST_ODD))
            for title, found in (
                ("Damaged", report.damaged),
                ("No trusted signature", report.unsigned),
                ("Missing", report.vanished),
                ("Unreadable", report.unreadable),
            )
            if found
        ],
    )
    return f"{page}\n"  # else an editor adds it, and the signature holds no more


@dataclass(frozen=True, slots=True)
class Part:
    """The beginning of a list, in order of time where it has one, and how many were left out."""

    shown: Sequence[Any]
    left_out: int


def _cut(found: Sequence[Any], most: int) -> Part:
    shown = found[:most]
    if shown and isinstance(shown[0], Stretch):
        shown = sorted(shown, key=lambda gap: gap.begin)
    return Part(shown, len(found) - len(shown))


class _Clock:
    """Writes moments as the clocks of the report's time zone show them; with the zone in a month that changes it."""

    def __init__(self, month: Month) -> None:
        self._month = month
        begin = month.local(month.begin)
        end = month.local(month.end)
        self._zone = " %Z" if begin.utcoffset() != end.utcoffset() else ""

    def __call__(self, moment: datetime) -> str:
        local = self._month.local(moment)
        year = "" if local.year == self._month.year else " %Y"
        return f"{local.day} {local.strftime(f'%b{year} %H:%M{self._zone}')}"

    def day(self, moment: datetime) -> str:
        """Return the day with its year, and the time with its zone."""
        local = self._month.local(moment)
        return f"{local.day} {local.strftime('%B %Y, %H:%M %Z')}"


@dataclass(frozen=True, slots=True)
class Bar:
    """A rectangle on a line of time: `x` and `width` in percent of it, `y` and `height` in pixels."""

    x: float
    width: float
    kind: str
    text: str
    y: float = 0
    height: float = 0


def _line_of(report: MonthlyReport) -> dict[str, Any]:
    month = report.month
    when = _Clock(report.month)
    whole = month.end - month.begin

    def place(begin: datetime, end: datetime) -> tuple[float, float]:
        begin = max(begin, month.begin)
        end = min(end, month.end)
        x = round(100 * ((begin - month.begin) / whole), 2)
        width = round(max(100 * ((end - begin) / whole), _LEAST_WIDTH), 2)
        return min(x, 100 - width), width

    def stretches(gaps: Iterable[Stretch], kind: str, words: str) -> Iterator[Bar]:
        for gap in gaps:
            yield Bar(*place(gap.begin, gap.end), kind, f"{words}: {when(gap.begin)} to {when(gap.end)}")

    most = max((day.taken for day in report.days), default=0) or 1
    days = list(month.days())
    bars = []
    for day, (begin, end) in zip(report.days, days, strict=True):
        x, width = place(begin, end)
        for number, kind in ((day.taken, "unproven"), (day.proven, "proven")):
            if number:
                height = round(_BAR_HEIGHT * number / most, 1)
                text = f"{when(begin).rsplit(' ', 1)[0]}: {day.taken} taken, {day.proven} verified"
                bars.append(Bar(x + 0.3, round(width - 0.6, 2), kind, text, _BAR_HEIGHT - height, height))
    held = [Bar(*place(report.since, report.until), "held", "covered")] if report.since is not None else []
    marks = [
        (
            round(100 * ((drill.at - month.begin) / whole), 2),
            {"passed": "yes", "failed": "no"}.get(drill.result, "unknown"),
            f"drill {drill.result}, {when(drill.at)}",
        )
        for drill in sorted(report.drills, key=lambda drill: drill.result is ProofResult.FAILED)  # a failed one on top
    ]
    ticks = [(place(begin, end)[0], number) for number, (begin, end) in enumerate(days, 1) if number in _TICKS]
    return {
        "most": most,
        "bars": bars,
        "band": [*held, *stretches(report.unknown, "nothing", "no data"), *stretches(report.gaps, "missed", "gap")],
        "marks": marks,
        "ticks": ticks,
    }
