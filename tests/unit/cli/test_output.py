"""Tests the output to terminals and pipes: tables, colors, progress and errors."""

from __future__ import annotations

import inspect
import io
import json
import re
from collections.abc import Iterable, Iterator
from pathlib import Path
from unittest.mock import Mock

import pytest

from builders.command_line import FakeStream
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
from etcd_dr.cli.progress import NoProgress, create_progress
from etcd_dr.domain.findings import Severity
from etcd_dr.domain.monthly_report.report import ReportVerdict
from etcd_dr.domain.readiness.objectives import ObjectiveStatus
from etcd_dr.domain.readiness.verdict import ReadinessVerdict
from etcd_dr.domain.recovery.assessment import MemberVerdict
from etcd_dr.domain.recovery.execution.journal import RecoveryState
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

LONG_WORD = "0123456789" * 12


@pytest.fixture(autouse=True)
def dumb_terminal(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TERM", "dumb")
    monkeypatch.delenv("NO_COLOR", raising=False)


def test_escapes_characters_that_the_stream_cannot_encode() -> None:
    stream = io.TextIOWrapper(io.BytesIO(), encoding="ascii", errors="strict")

    Screen(stream).line("größer")

    assert stream.buffer.getvalue() == b"gr\\xf6\\xdfer\n"


def test_rows_are_not_wrapped_in_a_pipe() -> None:
    """Tools such as grep and awk need one row per line."""
    assert (
        render_to_string(Screen(FakeStream()), table(("ID", "DETAIL"), [("a", LONG_WORD)]))
        == f"ID  DETAIL\na   {LONG_WORD}\n"
    )


def test_column_widths_of_a_long_table_account_for_the_last_row() -> None:
    """A long table is measured and written in batches."""
    stream = FakeStream()
    cells = [*[("a", "\x1b")] * 1500, ("longer", "b")]

    draw(Screen(stream), long_table(("ID", "NAME"), lambda: iter(cells)))

    assert stream.getvalue() == "ID      NAME\n" + "a       \\x1b\n" * 1500 + "longer  b\n"


@pytest.mark.parametrize("output", [OutputFormat.JSON, OutputFormat.YAML])
@pytest.mark.parametrize("key", ["first", "last"])
@pytest.mark.parametrize("count", [0, 1, 4, 5])
def test_chunked_document_equals_the_complete_document(output: OutputFormat, key: str, count: int) -> None:
    """The items end with a YAML block scalar that keeps its trailing blank lines."""
    document = {"source": "and-more-items", "first": [], "last": []}
    items = [{"number": number, "text": "ö\n\n"} for number in range(count)]

    chunks = document_chunks(output, document, key, iter(items), ascii_only=False, batch_size=2)

    assert "".join(chunks) == document_text(output, {**document, key: items}, ascii_only=False)


def test_distinguishes_a_full_disk_from_a_closed_pipe() -> None:
    """Output that is lost on a full disk is an error, but piping into `head` is not."""
    with Path("/dev/full").open("w") as full, pytest.raises(LocalStorageFull, match="No space left"):
        Screen(full).line("x")
    closed = FakeStream()
    closed.write = Mock(side_effect=BrokenPipeError)
    with pytest.raises(ReaderGone):
        Screen(closed).line("x")


def render_on_terminal(columns: int, element: PageElement) -> list[str]:
    return render_to_string(Screen(FakeStream(is_terminal=True), columns=columns), element).splitlines()


@pytest.mark.parametrize("columns", [20, 40, 60, 72, 80, 100, 132])
def test_terminal_never_breaks_a_word(columns: int) -> None:
    """An ID or a digest that is split across lines cannot be searched for or pasted."""
    row = ("20260820T030000Z-9f2c41d07b6a", 4711, f"sha256:{'0f' * 32}", "a sentence of several words")

    cells = render_on_terminal(columns, table(("ID", "REVISION", "DIGEST", "DETAIL"), [row, row], right=("REVISION",)))
    pairs = render_on_terminal(
        columns, key_value_table([("id", row[0]), ("stored digest", row[2]), ("detail", row[3])])
    )

    for lines in (cells, pairs):
        assert {row[0], row[2]} <= set(" ".join(lines).split())
        assert max(map(len, lines)) <= max(len(row[2]) + 2, columns)


def test_redrawn_lines_fit_the_terminal_width() -> None:
    """If the terminal wrapped a line, all the following lines would shift."""
    text = render_to_string(
        Screen(FakeStream(is_terminal=True), columns=80), table(("ID",), [(LONG_WORD,)]), is_redrawn=True
    )

    assert all(len(line) <= 80 for line in text.splitlines())


def test_cells_cannot_inject_control_sequences_or_markup() -> None:
    """Cells contain untrusted names from buckets, members and files."""
    stream = FakeStream()

    draw(Screen(stream), key_value_table([("name", "\x1b[2Jwell"), ("markup", "[bold red]x[/]")]))

    assert "\x1b" not in stream.getvalue()
    assert "\\x1b[2Jwell" in stream.getvalue()
    assert "[bold red]x[/]" in stream.getvalue()


@pytest.mark.parametrize(
    "statuses",
    [
        Severity,
        ObjectiveStatus,
        ReadinessVerdict,
        ReportVerdict,
        MemberVerdict,
        RecoveryState,
        VerificationResult,
    ],
)
def test_every_status_has_a_style(statuses: Iterable[str]) -> None:
    """A missing style would crash the command that prints the status."""
    assert set(statuses) <= STATUS_STYLES.keys()


ID = "20260820T030000Z-9f2c41d07b6a"
DETAIL = "126081 bytes read back with the digest"
WRAPPED_DETAIL = f"{DETAIL.removesuffix(' digest')}\n        digest"
COMMAND = "etcd-dr snapshot list --store s3://bucket/prefix"
RECORDS = table(("ID", "AGE", ""), [(ID, "4h", ""), (ID, "3h", "pinned")])


@pytest.mark.parametrize(
    ("element", "text"),
    [
        pytest.param(
            RECORDS, f"ID   {ID}\nAGE  4h\n\nID   {ID}\nAGE  3h\n     pinned", id="records instead of columns"
        ),
        pytest.param(
            table(("PROOF", "DETAIL"), [("stored", DETAIL)]),
            f"PROOF   DETAIL\nstored  {WRAPPED_DETAIL}",
            id="cells are wrapped",
        ),
        pytest.param(
            key_value_table([("detail", DETAIL), ("id", "x")]),
            f"detail  {WRAPPED_DETAIL}\nid      x",
            id="values are wrapped",
        ),
        pytest.param([f"{DETAIL} again"], f"{DETAIL}\nagain", id="lines are wrapped"),
        pytest.param(
            hint_block(hint("Run:", ShellCommand(COMMAND))),
            "next: Run:\n        etcd-dr snapshot list \\\n          --store s3://bucket/prefix",
            id="commands continue after a backslash for pasting",
        ),
        pytest.param(
            table(("A", "B"), [("ö 日本", 1), ("b", 2)]),
            "A       B\nö 日本  1\nb       2",
            id="wide characters take two columns",
        ),
    ],
)
def test_layout_adapts_to_a_narrow_terminal(element: PageElement, text: str) -> None:
    assert render_on_terminal(40, element) == text.split("\n")


@pytest.mark.parametrize(
    ("is_terminal", "variables", "has_color", "can_redraw"),
    [
        pytest.param(True, {"TERM": "xterm"}, True, True, id="color terminal"),
        pytest.param(True, {"TERM": "vt100", "NO_COLOR": "1"}, False, True, id="NO_COLOR is set"),
        pytest.param(True, {"TERM": "dumb"}, False, False, id="dumb terminal"),
        pytest.param(False, {"TERM": "xterm"}, False, False, id="pipe"),
    ],
)
def test_color_and_progress_depend_on_the_terminal(
    monkeypatch: pytest.MonkeyPatch, is_terminal: bool, variables: dict[str, str], has_color: bool, can_redraw: bool
) -> None:
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    screen = Screen(FakeStream(is_terminal=is_terminal), columns=80)

    text = render_to_string(screen, table(("A",), [(("ok", "good"),)]))

    assert "ok" in text
    assert ("\x1b[32m" in text) == has_color
    assert screen.can_redraw == can_redraw
    assert screen.can_redraw or "\x1b" not in text
    assert isinstance(create_progress(screen, is_quiet=True), NoProgress)


ERROR = StoreDenied(
    "access denied",
    subject="s3://backups/",
    next_step="Give the role s3:ListBucket.\nThen run it again: etcd-dr snapshot list",
    context={"action": "ListObjectsV2"},
)


def report_error(
    error: EtcdDrError, *, as_json: bool = False, debug: bool = False, status: int | None = None
) -> tuple[int, str]:
    """Return the exit status and the printed text."""
    stream = io.StringIO()
    exit_status = ErrorReporter(stream, as_json=as_json, debug=debug, status=status).report(error)
    return exit_status, stream.getvalue()


def test_error_is_printed_with_an_indented_hint() -> None:
    status, text = report_error(ERROR)

    assert status == 77
    assert text.splitlines() == [
        "error: s3://backups/: access denied",
        "  next: Give the role s3:ListBucket.",
        "        Then run it again: etcd-dr snapshot list",
    ]


def test_exit_status_can_be_overridden() -> None:
    """Nagios plugins have their own exit statuses."""
    status, _ = report_error(ERROR, status=3)

    assert status == 3


def test_control_characters_in_an_error_are_escaped() -> None:
    _, text = report_error(ConfigError("is invalid\x1b[2J", subject="\x1b]0;x\x07"))

    assert text.replace("\n", "").isprintable()


def test_context_is_printed_only_in_debug_mode() -> None:
    _, text = report_error(ERROR)
    _, debug_text = report_error(ERROR, debug=True)

    assert "ListObjectsV2" not in text
    assert "  action: ListObjectsV2" in debug_text.splitlines()


def test_traceback_is_printed_only_in_debug_mode() -> None:
    with pytest.raises(KeyError) as raised:
        raise KeyError("x")
    error = wrap_unexpected_error(raised.value)

    _, text = report_error(error)
    _, debug_text = report_error(error, debug=True)

    assert "Traceback" not in text
    assert "Traceback" in debug_text
    assert "KeyError" in debug_text


def test_json_error_is_one_line_with_the_documented_keys() -> None:
    """See docs/reference/json-output.md."""
    _, text = report_error(ERROR, as_json=True)

    assert text.count("\n") == 1
    fields = {
        "message": ERROR.message,
        "subject": ERROR.subject,
        "next_step": ERROR.next_step,
        "context": ERROR.context,
    }
    assert json.loads(text) == {"error": {"code": "store.denied", "retryable": False, **fields}}


def test_unexpected_exception_is_reported_as_a_bug() -> None:
    status, text = report_error(wrap_unexpected_error(ValueError("first line\nsecond line")))

    assert status == 70
    assert text.startswith("error: unexpected error (this is probably a bug in etcd-dr)")
    assert "ValueError: first line\\nsecond line" in text
    assert "--log-level debug" in text


def test_error_code_maps_to_the_exit_status_of_its_class() -> None:
    """If an error prevents a verification level from running, the command exits with that error's status."""
    assert all(
        exit_status_for_code(error_type.code) == error_type.exit_status
        for error_type in (IdentityMissing, MemberTimeout)
    )
    assert exit_status_for_code("etcd.none") == exit_status_for_code("http.404") == 69


def error_subclasses(error_type: type[EtcdDrError] = EtcdDrError) -> Iterator[type[EtcdDrError]]:
    for child in error_type.__subclasses__():
        yield child
        yield from error_subclasses(child)


ERROR_CLASSES = list(error_subclasses())


def test_every_error_derives_from_the_base_class() -> None:
    """The top-level handler catches EtcdDrError."""
    classes = {value for _, value in inspect.getmembers(errors, inspect.isclass) if value.__module__ == errors.__name__}

    assert classes - {errors.Failure} == {EtcdDrError, *ERROR_CLASSES}


def test_codes_are_stable_slugs_and_unique() -> None:
    """Alerts and scripts match on error codes."""
    codes = [error_type.code for error_type in ERROR_CLASSES]

    assert len(set(codes)) == len(codes)
    assert all(re.fullmatch(r"[a-z0-9]+([._][a-z0-9]+)*", code) for code in codes)
    assert all(error_type.__doc__ for error_type in ERROR_CLASSES), (
        "docs/reference/exit-statuses.md uses the docstrings"
    )


def test_error_text_starts_with_the_subject() -> None:
    assert str(EtcdDrError("cannot be read", subject="/etc/x")) == "/etc/x: cannot be read"
    assert str(EtcdDrError("cannot be read")) == "cannot be read"


def test_context_of_an_error_is_a_copy() -> None:
    context: dict[str, str | int | float | bool | None] = {"bytes": 1}
    error = EtcdDrError("x", context=context)

    context["bytes"] = 2

    assert error.context == {"bytes": 1}


def test_every_exit_status_is_documented() -> None:
    assert set(STATUSES) == {error_type.exit_status for error_type in (EtcdDrError, *ERROR_CLASSES)} | {
        0,
        READER_GONE_STATUS,
    }
