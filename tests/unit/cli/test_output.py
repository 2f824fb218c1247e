"""What reaches a terminal or a pipe: tables, colours, progress, and errors with their codes."""

from __future__ import annotations

import inspect
import io
import json
import re
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from builders.command_line import Stream
from etcd_dr import errors
from etcd_dr.cli.error_reporting import ErrorReporter, exit_status_for_code, wrap_unexpected_error
from etcd_dr.cli.output import (
    READER_GONE_STATUS,
    STATUS_STYLES,
    OutputFormat,
    PageElement,
    ReaderGone,
    Screen,
    document_chunks,
    document_text,
    draw,
    hint_block,
    key_value_table,
    long_table,
    render_to_string,
    table,
)
from etcd_dr.cli.progress import NoProgress, ProgressBar, ProgressLines, create_progress
from etcd_dr.domain.findings import Severity
from etcd_dr.domain.readiness.kit import KitResult
from etcd_dr.domain.readiness.objectives import ObjectiveStatus
from etcd_dr.domain.readiness.report import ReportVerdict
from etcd_dr.domain.readiness.verdict import ReadinessSeverity, ReadinessVerdict
from etcd_dr.domain.recovery.assessment import MemberVerdict
from etcd_dr.domain.recovery.journal import RecoveryState
from etcd_dr.domain.snapshots.verification import VerificationResult
from etcd_dr.errors import (
    STATUSES,
    ConfigError,
    EtcdDrError,
    IdentityMissing,
    LocalStorageFull,
    MemberTimeout,
    StoreDenied,
)
from etcd_dr.hints import ShellCommand, hint
from fakes.clock import FakeClock

LONG = "0123456789" * 12


@pytest.fixture(autouse=True)
def dumb_terminal(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TERM", "dumb")
    monkeypatch.delenv("NO_COLOR", raising=False)


def test_text_that_the_encoding_lacks_is_escaped() -> None:
    stream = io.TextIOWrapper(io.BytesIO(), encoding="ascii", errors="strict")

    Screen(stream).line("größer")

    assert stream.buffer.getvalue() == b"gr\\xf6\\xdfer\n"


def test_pipe_gets_every_row_in_one_line() -> None:
    """So that grep and awk see what belongs together."""
    assert render_to_string(Screen(Stream()), table(("ID", "DETAIL"), [("a", LONG)])) == f"ID  DETAIL\na   {LONG}\n"


def test_long_table_is_as_wide_as_its_last_row_needs() -> None:
    """It is measured and written in parts."""
    stream, cells = Stream(), [*[("a", "\x1b")] * 1500, ("longer", "b")]

    draw(Screen(stream), long_table(("ID", "NAME"), lambda: iter(cells)))

    assert stream.getvalue() == "ID      NAME\n" + "a       \\x1b\n" * 1500 + "longer  b\n"


@pytest.mark.parametrize("output", [OutputFormat.JSON, OutputFormat.YAML])
@pytest.mark.parametrize("key", ["first", "last"])
@pytest.mark.parametrize("count", [0, 1, 4, 5])
def test_long_list_is_the_same_text_in_pieces(output: OutputFormat, key: str, count: int) -> None:
    """Also where a part ends with a block of YAML that keeps its empty lines."""
    document = {"source": "and-more-items", "first": [], "last": []}
    items = [{"number": number, "text": "ö\n\n"} for number in range(count)]

    pieces = document_chunks(output, document, key, iter(items), batch_size=2)

    assert "".join(pieces) == document_text(output, {**document, key: items})


def test_output_that_cannot_be_kept_is_an_error() -> None:
    """An answer that was lost on a full disk must not end with 0; `| head` is no failure of ours."""
    with Path("/dev/full").open("w") as full, pytest.raises(LocalStorageFull, match="No space left"):
        Screen(full).line("x")
    closed = Stream()
    closed.write = Mock(side_effect=BrokenPipeError)
    with pytest.raises(ReaderGone):
        Screen(closed).line("x")


def on_terminal(columns: int, drawing: PageElement) -> list[str]:
    return render_to_string(Screen(Stream(is_terminal=True), columns=columns), drawing).splitlines()


@pytest.mark.parametrize("columns", [20, 40, 60, 72, 80, 100, 132])
def test_terminal_never_breaks_a_word(columns: int) -> None:
    """An id or a digest that was cut in two can neither be searched for nor pasted."""
    row = ("20260820T030000Z-9f2c41d07b6a", 4711, f"sha256:{'0f' * 32}", "a sentence of several words")

    cells = on_terminal(columns, table(("ID", "REVISION", "DIGEST", "DETAIL"), [row, row], right=("REVISION",)))
    pairs = on_terminal(columns, key_value_table([("id", row[0]), ("stored digest", row[2]), ("detail", row[3])]))

    for lines in (cells, pairs):
        assert {row[0], row[2]} <= set(" ".join(lines).split())
        assert max(map(len, lines)) <= max(len(row[2]) + 2, columns)


def test_screen_that_is_redrawn_has_no_line_that_is_too_long() -> None:
    """A line that the terminal folds by itself would shift everything below it."""
    text = render_to_string(Screen(Stream(is_terminal=True), columns=80), table(("ID",), [(LONG,)]), is_redrawn=True)

    assert all(len(line) <= 80 for line in text.splitlines())


def test_hostile_cells_are_escaped() -> None:
    """Cells hold names from buckets, members and files; markup in them is text."""
    stream = Stream()

    draw(Screen(stream), key_value_table([("name", "\x1b[2Jwell"), ("markup", "[bold red]x[/]")]))

    assert "\x1b" not in stream.getvalue()
    assert "\\x1b[2Jwell" in stream.getvalue()
    assert "[bold red]x[/]" in stream.getvalue()


@pytest.mark.parametrize(
    "words",
    [
        Severity,
        ObjectiveStatus,
        ReadinessVerdict,
        ReadinessSeverity,
        ReportVerdict,
        KitResult,
        MemberVerdict,
        RecoveryState,
        VerificationResult,
    ],
)
def test_every_judgement_has_its_colour(words: Iterable[str]) -> None:
    """A word without one would end the command that says it."""
    assert set(words) <= STATUS_STYLES.keys()


ID, DETAIL = "20260820T030000Z-9f2c41d07b6a", "126081 bytes read back with the digest"
FOLDED = f"{DETAIL.removesuffix(' digest')}\n        digest"
COMMAND = "etcd-dr snapshot list --store s3://bucket/prefix"
RECORDS = table(("ID", "AGE", ""), [(ID, "4h", ""), (ID, "3h", "pinned")])


@pytest.mark.parametrize(
    ("drawing", "text"),
    [
        pytest.param(
            RECORDS, f"ID   {ID}\nAGE  4h\n\nID   {ID}\nAGE  3h\n     pinned", id="records instead of columns"
        ),
        pytest.param(
            table(("PROOF", "DETAIL"), [("stored", DETAIL)]), f"PROOF   DETAIL\nstored  {FOLDED}", id="cells are folded"
        ),
        pytest.param(
            key_value_table([("detail", DETAIL), ("id", "x")]), f"detail  {FOLDED}\nid      x", id="values are folded"
        ),
        pytest.param([f"{DETAIL} again"], f"{DETAIL}\nagain", id="lines are folded"),
        pytest.param(
            hint_block(hint("Run:", ShellCommand(COMMAND))),
            f"next: Run:\n        {COMMAND}",
            id="commands are not, so that they can be pasted",
        ),
        pytest.param(
            table(("A", "B"), [("ö 日本", 1), ("b", 2)]),
            "A       B\nö 日本  1\nb       2",
            id="wide letters take two columns",
        ),
    ],
)
def test_narrow_terminal(drawing: PageElement, text: str) -> None:
    assert on_terminal(40, drawing) == text.split("\n")


@pytest.mark.parametrize(
    ("is_terminal", "variables", "has_colour", "progress"),
    [
        pytest.param(True, {"TERM": "xterm"}, True, ProgressBar, id="a terminal"),
        pytest.param(True, {"TERM": "vt100", "NO_COLOR": "1"}, False, ProgressBar, id="no-color.org"),
        pytest.param(True, {"TERM": "dumb"}, False, ProgressLines, id="a rescue shell"),
        pytest.param(False, {"TERM": "xterm"}, False, ProgressLines, id="a pipe"),
    ],
)
def test_colour_and_progress_fit_the_screen(
    monkeypatch: pytest.MonkeyPatch, is_terminal: bool, variables: dict[str, str], has_colour: bool, progress: type
) -> None:
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    screen = Screen(Stream(is_terminal=is_terminal), columns=80)

    text = render_to_string(screen, table(("A",), [(("ok", "good"),)]))

    assert ("ok" in text, "\x1b[32m" in text, screen.can_redraw) == (True, has_colour, progress is ProgressBar)
    assert screen.can_redraw or "\x1b" not in text
    assert isinstance(create_progress(screen, monotonic=FakeClock().monotonic, is_quiet=False), progress)
    assert isinstance(create_progress(screen, monotonic=FakeClock().monotonic, is_quiet=True), NoProgress)


def test_each_phase_is_one_line_where_nothing_can_be_redrawn() -> None:
    """Bytes and rate where bytes went through, the time alone elsewhere."""
    clock, stream = FakeClock(), Stream()
    progress = ProgressLines(Screen(stream), monotonic=clock.monotonic)

    progress.begin("receiving", total_bytes=1_300_000_000)
    for _ in range(13):
        progress.advance(100_000_000)
    clock.advance(5)
    progress.finish()
    progress.begin("examining", total_bytes=None)
    clock.advance(2)
    progress.finish()

    assert stream.getvalue() == "receiving the snapshot: 1.3 GB in 5.0s, 260 MB/s\nchecking the database: 2.0s\n"


def test_bar_leaves_no_trace(monkeypatch: pytest.MonkeyPatch) -> None:
    """What is left on the terminal is the answer."""
    monkeypatch.setenv("TERM", "xterm")
    stream = Stream(is_terminal=True)
    progress = ProgressBar(Screen(stream))

    progress.begin("receiving", total_bytes=100)
    progress.advance(50)
    progress.finish()
    progress.finish()

    assert "receiving" in stream.getvalue()
    assert stream.getvalue().endswith("\x1b[2K")


ERROR = StoreDenied(
    "the credentials may not list",
    subject="s3://backups/",
    next_step="Give the role s3:ListBucket.\nThen run it again: etcd-dr snapshot list",
    context={"action": "ListObjectsV2"},
)


def told(error: EtcdDrError, **how: Any) -> tuple[int, str]:
    stream, how = io.StringIO(), {"as_json": False, "debug": False, "status": None, **how}
    return ErrorReporter(stream, **how).report(error), stream.getvalue()


def test_error_says_what_happened_and_what_to_do_next() -> None:
    """Two facts, two lines; each further line of the next step below its first."""
    status, text = told(ERROR)

    assert (status, told(ERROR, status=3)[0]) == (77, 3), "a Nagios plugin has a status of its own"
    assert told(ConfigError("is odd\x1b[2J", subject="\x1b]0;x\x07"))[1].replace("\n", "").isprintable()
    assert text.splitlines() == [
        "error: s3://backups/: the credentials may not list",
        "  next: Give the role s3:ListBucket.",
        "        Then run it again: etcd-dr snapshot list",
    ]


def test_evidence_and_traceback_come_with_debug_only() -> None:
    """A person at night needs the sentence; whoever looks into it needs the rest."""
    assert "ListObjectsV2" not in told(ERROR)[1]
    assert "  action: ListObjectsV2" in told(ERROR, debug=True)[1].splitlines()
    assert "Traceback" not in told(wrap_unexpected_error(KeyError("x")))[1]
    assert "KeyError" in told(wrap_unexpected_error(KeyError("x")), debug=True)[1]


def test_json_error_is_one_line_with_the_promised_keys() -> None:
    """docs/reference/json-output.md promises exactly these."""
    _, text = told(ERROR, as_json=True)

    assert text.count("\n") == 1
    said = {"message": ERROR.message, "subject": ERROR.subject, "next_step": ERROR.next_step, "context": ERROR.context}
    assert json.loads(text) == {"error": {"code": "store.denied", "retryable": False, **said}}


def test_what_nobody_expected_is_called_a_bug() -> None:
    status, text = told(wrap_unexpected_error(ValueError("first line\nsecond line")))

    assert status == 70
    assert text.startswith("error: unexpected error (this is probably a bug in etcd-dr)")
    assert "ValueError: first line\\nsecond line" in text
    assert "--log-level debug" in text


def test_code_leads_to_the_status_of_its_class() -> None:
    """A level that was not reached ends as the error would that kept it."""
    assert all(exit_status_for_code(kind.code) == kind.exit_status for kind in (IdentityMissing, MemberTimeout))
    assert exit_status_for_code("etcd.none") == exit_status_for_code("http.404") == 69


def tree(kind: type[EtcdDrError] = EtcdDrError) -> Iterator[type[EtcdDrError]]:
    for child in kind.__subclasses__():
        yield child
        yield from tree(child)


CLASSES = list(tree())


def test_every_error_of_the_module_is_in_the_tree() -> None:
    """One tree: nothing that is raised escapes the door that catches EtcdDrError."""
    classes = {value for _, value in inspect.getmembers(errors, inspect.isclass) if value.__module__ == errors.__name__}

    assert classes - {errors.Failure} == {EtcdDrError, *CLASSES}


def test_codes_are_stable_slugs_and_unique() -> None:
    """Alerts and scripts match on them."""
    codes = [kind.code for kind in CLASSES]

    assert len(set(codes)) == len(codes)
    assert all(re.fullmatch(r"[a-z0-9]+([._][a-z0-9]+)*", code) for code in codes)
    assert all(kind.__doc__ for kind in CLASSES), "docs/reference/exit-statuses.md says when each is meant"


def test_error_reads_as_a_sentence_about_its_subject() -> None:
    assert str(EtcdDrError("cannot be read", subject="/etc/x")) == "/etc/x: cannot be read"
    assert str(EtcdDrError("cannot be read")) == "cannot be read"


def test_context_of_an_error_is_a_copy() -> None:
    evidence: dict[str, str | int | float | bool | None] = {"bytes": 1}
    error = EtcdDrError("x", context=evidence)

    evidence["bytes"] = 2

    assert error.context == {"bytes": 1}


def test_every_status_is_explained() -> None:
    assert set(STATUSES) == {kind.exit_status for kind in (EtcdDrError, *CLASSES)} | {0, READER_GONE_STATUS}
