"""Everything that a command prints: answers on standard output; progress, notes and errors on standard error.

- An answer is a page for people, or JSON or YAML for programs, whose keys are fixed (docs/reference/json-output.md).
- A reader that went away (`| head`) is not an error: ReaderGone ends the command silently.
- Progress is a bar on a terminal, one line for each phase elsewhere.
- An error is `error: ...` and `  next: ...`; with `-o json` or `-o yaml` the same facts are one JSON object in one line,
  so that it can be told from the answer and picked out of log lines. The exit status is that of the error's class
  (docs/reference/exit-statuses.md). An unexpected one is called a bug, in two lines; its traceback is shown at log level debug.

A page has lines, tables, and names with their values (`Part`):

- Colours and weight only add to words, and show only on a terminal that has them (NO_COLOR and TERM=dumb are obeyed).
- A terminal folds to its width, between words; a pipe gets every row in one line, whatever its length.
- No word is broken: an id, a digest or a path that a fold has cut in two cannot be read aloud, searched for or pasted.
  Where the longest words of all columns do not fit beside each other, each row becomes a record, one line for each
  heading. A word that no layout can hold stays whole, and the terminal folds it, which does not hurt a paste.
- Each command of a hint has its own line and is never wrapped (`hint_block`, `hint_cell`).
- No borders: what the user selects and pastes is the value, and 80 columns are few.
- Every text is escaped (`plain`), because names come from buckets, members and files.
"""

from __future__ import annotations

import contextlib
import json
import os
import re
import select
import unicodedata
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import timedelta
from enum import StrEnum
from functools import lru_cache, partial
from itertools import chain, islice, pairwise
from typing import TYPE_CHECKING, TextIO, TypeAlias

from etcd_dr.domain.text import duration, plain, rate, size
from etcd_dr.errors import Cancelled, EtcdDrError, EtcdError, LocalStorageFull, NothingPossible
from etcd_dr.hints import ShellCommand, hint_parts

if TYPE_CHECKING:
    from etcd_dr.documents.base import JsonDocument
    from etcd_dr.paste import Paste
    from etcd_dr.ports.context import EventSink, Level, Progress

READER_GONE_STATUS = 141  # 128 + SIGPIPE, as a program that dies of it has
_CODES = {"good": "32", "bad": "1;31", "doubtful": "33", "weak": "2", "strong": "1"}
"""What a terminal is told for each style (ECMA-48, SGR); `whole` and others are words without one."""
_JUDGED = {
    "good": "ok met yes passed finished done healthy answers",
    "doubtful": "warning unknown at-risk yes-but reservation doubt inconclusive learner down never-started said-intact "
    "open new under-way aborting",
    "bad": "critical broken no obstacle failed damaged foreign wiped said-lost",
    "weak": "info unset note left-out aborted undone",
}
STYLE_OF = {word: style for style, words in _JUDGED.items() for word in words.split()}
"""The style of each word with which something of ours is judged, be it a member, a proof or a plan."""
_USUAL_COLUMNS = 80
_ANY_WIDTH = 1 << 30
_GAP = 2
_ROWS_AT_ONCE = 1000
"""A long table or list is measured and written in parts: as one text it would be larger than the database."""
_RECENT_CELLS = 64  # most are those of the row above
_COMFORTABLE_COLUMNS = 16
_BEARABLE_COLUMNS = 10
_WORD = re.compile(r"\S+")
_WORD_OR_CODE = re.compile(r"(?:`[^`]*`|\S)+")
_LINE_PREFIX = re.compile(r" *(?:[-*] |\d+\. +)?")
"""The indentation and list marker of a line. Wrapped lines are aligned with the text that follows it."""
_COMMAND_INDENT = "  "
_HINT = "hint"
_PHASE_LABELS = {
    "receiving": "receiving the snapshot",
    "examining": "checking the database",
    "comparing": "comparing data",
}
"""Progress labels for phases whose names are fixed, because metrics and JSON output use them."""


class ReaderGone(Exception):
    """The program that read our standard output has closed it."""


class Screen:
    """One stream for people or programs. `columns` fixes the width; None asks the terminal.

    `folds_all`: what is shown is read and not pasted, so long lines with a command are folded, too.
    """

    def __init__(self, stream: TextIO, *, columns: int | None = None, folds_all: bool = False) -> None:
        self.stream = stream
        self.columns = columns
        self.folds_all = folds_all

    @property
    def is_terminal(self) -> bool:
        return self.stream.isatty()

    @property
    def width(self) -> int | None:
        """How many columns there are; None where nothing limits them. COLUMNS counts before what the terminal says."""
        if self.columns is not None or not self.is_terminal:
            return self.columns
        said = os.environ.get("COLUMNS", "")
        if said.isdigit() and int(said):
            return int(said)
        try:
            return os.get_terminal_size(self.stream.fileno()).columns or _USUAL_COLUMNS
        except (OSError, ValueError):
            return _USUAL_COLUMNS

    def check_reader(self) -> None:
        """Raise ReaderGone where the other end of a pipe was closed, which a write would only find out later."""
        try:
            poll = select.poll()
            poll.register(self.stream.fileno(), 0)
            is_gone = any(events & (select.POLLERR | select.POLLHUP) for _, events in poll.poll(0))
        except (OSError, ValueError):
            return  # a stream without a descriptor has no other end
        if is_gone and not self.is_terminal:
            silence(self.stream)
            raise ReaderGone

    @property
    def can_redraw(self) -> bool:
        """Whether lines that were written can be written over."""
        return self.is_terminal and os.environ.get("TERM", "dumb") not in ("dumb", "unknown")

    def write(self, text: str) -> None:
        """Write text as it is and flush. Raises as `written_to`."""
        try:
            with written_to(self.stream):
                self.stream.write(text)
                self.stream.flush()
        except UnicodeEncodeError:
            self.write(text.encode("ascii", "backslashreplace").decode("ascii"))

    def line(self, text: str = "") -> None:
        """Write one line."""
        self.write(f"{text}\n")


@contextlib.contextmanager
def written_to(stream: TextIO) -> Iterator[None]:
    """Raise ReaderGone where the stream is closed meanwhile, and LocalStorageFull where it cannot be written."""
    try:
        yield
    except BrokenPipeError as error:
        silence(stream)
        raise ReaderGone from error
    except OSError as error:
        silence(stream)
        raise LocalStorageFull(f"cannot write the output: {error.strerror}", subject="standard output") from error


def silence(stream: TextIO) -> None:
    """Let the interpreter's own last flush of a closed stream go nowhere."""
    with contextlib.suppress(OSError, ValueError):
        nowhere = os.open(os.devnull, os.O_WRONLY)
        os.dup2(nowhere, stream.fileno())
        os.close(nowhere)


Document: TypeAlias = "JsonDocument | Mapping[str, object]"


class Output(StrEnum):
    TABLE = "table"
    JSON = "json"
    YAML = "yaml"


def _to_dict(document: Document) -> dict[str, object]:
    return dict(document) if isinstance(document, Mapping) else document.to_dict()


def document_text(output: Output, document: Document) -> str:
    """Return the document as JSON or YAML, with a newline at its end."""
    if output is Output.JSON:
        return json.dumps(_to_dict(document), indent=2, ensure_ascii=False) + "\n"
    from etcd_dr.domain.yaml_text import yaml_text

    return yaml_text(_to_dict(document))


def long_document_text(
    output: Output, document: Document, key: str, items: Iterable[object], *, at_once: int = _ROWS_AT_ONCE
) -> Iterator[str]:
    """Yield in pieces what `document_text` returns for the document with these items as its list `key`."""
    fields = _to_dict(document)

    def text(some: list[object]) -> str:
        return document_text(output, {**fields, key: some})

    # A mark stands for the items that follow, and tells what comes before and behind a part of the list.
    mark = f"and-more-{os.urandom(8).hex()}"  # no name in the document can be it
    marked = text([mark])
    head = marked.rindex("\n", 0, marked.rindex(mark)) + 1
    rest = iter(items)
    begin = 0
    part = list(islice(rest, at_once))
    while following := list(islice(rest, at_once)):
        yield text([*part, mark])[begin : head - len(marked)]
        part = following
        begin = head
    yield text(part)[begin:]


def stream_text(output: Output, document: Document) -> str:
    """Return one document of many: a line of JSON, or a YAML document that begins with `---`."""
    if output is Output.JSON:
        return json.dumps(_to_dict(document), ensure_ascii=False) + "\n"
    return "---\n" + document_text(output, document)


class WaitsOnScreen:
    """Implements ports.context.EventSink: says in a sentence that a store is tried again, and passes the rest on."""

    def __init__(self, events: EventSink, screen: Screen) -> None:
        self._events = events
        self._screen = screen

    def emit(self, event: str, *, level: Level = "info", **fields: str | float | bool | None) -> None:
        if event == "store.waits":
            again = f"retrying in {fields['again_in_seconds']} s"
            self._screen.line(plain(f"waiting for {fields['store']}: {fields['reason']}; {again}"))
        else:
            self._events.emit(event, level=level, **fields)


def progress_on(screen: Screen, *, monotonic: Callable[[], float], is_quiet: bool) -> Progress:
    """Return the progress that this screen can show."""
    if is_quiet:
        return NoProgress()
    return ProgressBar(screen) if screen.can_redraw else ProgressLines(screen, monotonic=monotonic)


class NoProgress:
    """Shows nothing."""

    def begin(self, phase: str, *, total_bytes: int | None) -> None: ...

    def advance(self, count_bytes: int) -> None: ...

    def finish(self) -> None: ...


class ProgressLines:
    """Prints each phase in one line when it has ended: `reading: 1.3 GB in 5.2s, 250 MB/s`."""

    def __init__(self, screen: Screen, *, monotonic: Callable[[], float]) -> None:
        self._screen = screen
        self._monotonic = monotonic
        self._phase = ""
        self._begun = 0.0
        self._done_bytes = 0

    def begin(self, phase: str, *, total_bytes: int | None) -> None:  # noqa: ARG002 - the port's signature
        self._phase, self._begun, self._done_bytes = phase, self._monotonic(), 0

    def advance(self, count_bytes: int) -> None:
        self._done_bytes += count_bytes

    def finish(self) -> None:
        seconds = self._monotonic() - self._begun
        told = [duration(timedelta(seconds=seconds))]
        if self._done_bytes:
            told = [f"{size(self._done_bytes)} in {told[0]}", rate(self._done_bytes, seconds)]
        self._screen.line(f"{_PHASE_LABELS.get(self._phase, self._phase)}: {', '.join(filter(None, told))}")


class ProgressBar:
    """Shows the running phase with its bytes, rate and remaining time, and removes it at the end."""

    def __init__(self, screen: Screen) -> None:
        from rich import progress
        from rich.console import Console

        self._bar: progress.Progress | None = None
        self._columns = (
            progress.TextColumn("{task.description}"),
            progress.BarColumn(bar_width=20),
            progress.DownloadColumn(),
            progress.TransferSpeedColumn(),
            progress.TimeRemainingColumn(compact=True),
        )
        console = Console(file=screen.stream, highlight=False, markup=False, emoji=False)
        self._make = partial(progress.Progress, console=console, transient=True, refresh_per_second=5)

    def begin(self, phase: str, *, total_bytes: int | None) -> None:
        self._bar = self._make(*self._columns)
        self._task = self._bar.add_task(_PHASE_LABELS.get(phase, phase), total=total_bytes)
        self._bar.start()

    def advance(self, count_bytes: int) -> None:
        if self._bar is not None:
            self._bar.advance(self._task, count_bytes)

    def finish(self) -> None:
        if self._bar is not None:
            self._bar.stop()
            self._bar = None


@dataclass(frozen=True, slots=True)
class FailureReport:
    """How errors of this run are printed. `status` replaces the class's exit status where the command has its own.

    `paste` completes the commands of a next step with the options of this run.
    """

    stream: TextIO
    as_json: bool = False
    debug: bool = False
    status: int | None = None
    paste: Paste | None = None

    def status_of(self, error: EtcdDrError) -> int:
        """Return the exit status. A command that a signal ended has the same one everywhere."""
        return error.exit_status if self.status is None or isinstance(error, Cancelled) else self.status

    def tell(self, error: EtcdDrError) -> int:
        """Print an error and return the exit status. A standard error that was closed is no reason to fail."""
        if self.paste is not None:
            error.next_step = self.paste.completed(error.next_step)
        with contextlib.suppress(ReaderGone, LocalStorageFull, ValueError):
            if self.as_json:
                Screen(self.stream).line(json.dumps({"error": failure_document(error)}, ensure_ascii=False))
            else:
                draw(Screen(self.stream), failure_page(error, debug=self.debug))
            if self.debug:
                import traceback

                Screen(self.stream).line("".join(traceback.format_exception(error)).rstrip())
        return self.status_of(error)


def failure_document(error: EtcdDrError) -> dict[str, object]:
    """Return the error as docs/reference/json-output.md promises it."""
    return {
        "code": error.code,
        "message": error.message,
        "subject": error.subject,
        "next_step": error.next_step,
        "retryable": error.retryable,
        "context": dict(error.context),
        **({"ways": [dict(way) for way in error.ways]} if isinstance(error, NothingPossible) else {}),
    }


def failure_page(error: EtcdDrError, *, debug: bool) -> Page:
    """Yield an error and its hint. With `debug`, also yield its context."""
    yield hint_block(plain(str(error)), label="error: ")
    yield hint_block(error.next_step, label="  next: ")
    if debug:
        yield from (f"  {key}: {plain(str(value))}" for key, value in error.context.items())


def bug(error: BaseException) -> EtcdDrError:
    """Return an unexpected error as one that can be printed; its class is the root, its status 70."""
    told = EtcdDrError(
        f"unexpected error (this is probably a bug in etcd-dr): {type(error).__name__}: {error}"[:500],
        next_step="Run the command again with --log-level debug, and include the output in a bug report. See "
        "`etcd-dr docs exit-statuses`.",
    )
    told.__cause__ = error
    return told


def status_of_code(code: str) -> int:
    """Return the exit status of the class with this code; 69, unavailable, for an unknown code."""
    kinds = EtcdDrError.__subclasses__()
    for kind in kinds:  # grows while it is walked
        if kind.code == code:
            return kind.exit_status
        kinds += kind.__subclasses__()
    return EtcdError.exit_status


Word = tuple[str, str]
"""A text and its style. A `whole` one is never folded, so that it can be pasted."""
Cell = str | int | Word | None


@dataclass(frozen=True, slots=True)
class Table:
    """Rows below headings; the columns named in `right` are numbers. Without headings, names and values in two columns."""

    rows: Iterable[Sequence[Word]]
    """They are gone through more than once."""
    headings: Sequence[str] = ()
    right: Sequence[str] = ()


@dataclass(frozen=True, slots=True)
class HintBlock:
    """A hint after a label. Sentences are wrapped and aligned after the label, and each command has its own line."""

    text: str
    label: str
    style: str


Part = Cell | Table | HintBlock | Iterable["Part"]
"""A line, a table, a hint, or a list of them. An empty string is an empty line."""
Page = Iterator[Part]


def hint_block(text: str, *, label: str = "next: ", style: str = "") -> HintBlock:
    """Return a hint (`etcd_dr.hints`) or a plain sentence as a part of a page. An empty hint prints nothing."""
    return HintBlock(text, label, style)


def hint_cell(text: str) -> Word:
    """Return a hint as a value for `facts`."""
    return text, _HINT


def table(
    headings: Sequence[str], rows: Iterable[Sequence[Cell]], *, right: Sequence[str] = (), unknown: str = ""
) -> Table:
    """Return rows below headings; the columns named in `right` are numbers. `unknown` is shown for None."""
    return Table([[_word(unknown if cell is None else cell) for cell in row] for row in rows], headings, right)


def long_table(
    headings: Sequence[str], rows: Callable[[], Iterable[Sequence[str]]], *, right: Sequence[str] = ()
) -> Table:
    """Return the same for rows that are too many to keep: `rows` is called to measure them, and again to write them."""

    class Words:
        def __iter__(self) -> Iterator[list[Word]]:
            return ([(plain(text), "") for text in row] for row in rows())

    return Table(Words(), headings, right)


def facts(pairs: Iterable[tuple[Cell, Cell]]) -> Table:
    """Return names and values in two columns."""
    return Table([[_word(name), _word(value)] for name, value in pairs])


def _word(cell: Cell) -> Word:
    text, style = cell if isinstance(cell, tuple) else ("" if cell is None else str(cell), "")
    return (text if style == _HINT else plain(text)), style  # `_hint_lines` escapes each line of a hint.


def draw(screen: Screen, *parts: Part, indent: int = 0) -> None:
    """Write a page to the screen."""
    lines = _shown_lines(screen, parts, indent=indent, is_redrawn=False)
    while text := "".join(islice(lines, _ROWS_AT_ONCE)):
        screen.write(text)


def rendered(screen: Screen, *parts: Part, indent: int = 0, is_redrawn: bool = False) -> str:
    """Return what `draw` would write. `is_redrawn`: no line may be longer than the screen is wide, whatever is lost by it."""
    return "".join(_shown_lines(screen, parts, indent=indent, is_redrawn=is_redrawn))


def _shown_lines(screen: Screen, parts: Sequence[Part], *, indent: int, is_redrawn: bool) -> Iterator[str]:
    room = (screen.width or _ANY_WIDTH) - indent
    wants_colours = screen.can_redraw or any(os.environ.get(name) for name in ("FORCE_COLOR", "TTY_COMPATIBLE"))
    codes = _CODES if wants_colours and os.environ.get("TERM") != "dumb" else {}
    if os.environ.get("NO_COLOR"):
        codes = {style: code[:1] for style, code in codes.items() if code[:1] in "12"}
    for line in _lines([*parts], room, folds_all=is_redrawn or screen.folds_all):
        left = room if is_redrawn else _ANY_WIDTH
        shown = " " * indent
        for word, style in line:
            piece = word[: max(left, 0)]
            left = left - len(word)
            shown += f"\x1b[{codes[style]}m{piece}\x1b[0m" if style in codes and piece else piece
        yield f"{shown.rstrip()}\n"


def _lines(part: Part, room: int, *, folds_all: bool) -> Iterator[list[Word]]:
    """Yield the lines of a page, each as its words."""
    if isinstance(part, Table):
        yield from _table_lines(part, room) if part.headings else _pair_lines([*part.rows], room, folds_all=folds_all)
    elif isinstance(part, HintBlock):
        label = plain(part.label)
        for number, line in enumerate(_hint_lines(part.text, room - _width(label), folds_all=folds_all)):
            yield [((" " * _width(label) if number else label) + line, part.style)]
    elif part is None or isinstance(part, str | int | tuple):
        text, style = _word(part)
        is_whole = style == "whole" and not folds_all
        yield from ([(line, style)] for line in ([text] if is_whole else _wrapped(text, room)))
    else:
        for each in part:
            yield from _lines(each, room, folds_all=folds_all)


def _hint_lines(text: str, width: int, *, folds_all: bool) -> Iterator[str]:
    """Yield the escaped lines of a hint."""
    for part in hint_parts(text):
        if isinstance(part, ShellCommand):
            line = _COMMAND_INDENT + plain(part.text)
            yield from _wrapped(line, width) if folds_all else [line]
        else:
            yield from _wrapped(plain(part), width)


def _wrapped(text: str, width: int) -> list[str]:
    """Return a line of prose wrapped to the width, keeping its indentation. Text in backticks stays on one line."""
    match = _LINE_PREFIX.match(text)
    prefix = match[0] if match else ""
    first, *rest = folded(text.removeprefix(prefix), width - len(prefix), words=_WORD_OR_CODE)
    return [prefix + first, *(" " * len(prefix) + line for line in rest)]


def folded(text: str, width: int, *, words: re.Pattern[str] = _WORD) -> list[str]:
    """Return the lines of a text, wrapped between words. A word that exceeds the width gets its own line."""
    if len(text) <= width:
        return [text.rstrip()]
    breaks = [0]
    for word in words.finditer(text):
        if word.end() - breaks[-1] > width and word.start() > breaks[-1]:
            breaks.append(word.start())
    return [text[begin:end].rstrip() for begin, end in pairwise([*breaks, len(text)])]


def _table_lines(table: Table, room: int) -> Iterator[list[Word]]:
    headings = [(heading, "strong") for heading in table.headings]
    natural, longest_words = _measured(chain([headings], table.rows), columns=len(headings))
    for comfort in (_COMFORTABLE_COLUMNS, _BEARABLE_COLUMNS):
        # Longer texts get `comfort`, so that they do not become a tower of single words.
        least = [max(word, min(text, comfort)) for text, word in zip(natural, longest_words, strict=True)]
        widths = _fitted(natural, least, room=room)
        if widths is not None:
            break
    if widths is None:
        for number, row in enumerate(table.rows):
            yield from [[("", "")]] * bool(number)
            pairs = zip(headings, row, strict=True)
            yield from _pair_lines([pair for pair in pairs if pair[1][0]], room)
        return
    padded = lru_cache(_RECENT_CELLS)(_padded)
    are_right = [heading in table.right for heading in table.headings]
    for line in chain([headings], table.rows):
        cells = [*map(padded, line, widths, are_right)]
        for number in range(max(map(len, cells))):
            words: list[Word] = []
            for cell, width in zip(cells, widths, strict=True):
                words += cell[number] if number < len(cell) else [(" " * (width + _GAP), "")]
            yield words


def _padded(cell: Word, width: int, is_right: bool) -> list[tuple[Word, ...]]:
    """Return the lines of a cell, each as wide as its column and the gap behind it."""
    lines: list[tuple[Word, ...]] = []
    for piece in folded(cell[0], width):
        space = " " * (width - _width(piece))
        before, after = (space, " " * _GAP) if is_right else ("", space + " " * _GAP)
        lines.append(((before, ""), (piece, cell[1]), (after, "")) if cell[1] else ((before + piece + after, ""),))
    return lines


def _fitted(natural: Sequence[int], least: Sequence[int], *, room: int) -> list[int] | None:
    """Return the width of each column, or None where even the longest words do not fit beside each other."""
    widths = list(least)
    left = room - sum(widths) - _GAP * (len(widths) - 1)
    if left < 0:
        return None
    for number in sorted(range(len(widths)), key=lambda n: natural[n] - least[n]):
        more = min(left, natural[number] - widths[number])
        widths[number] += more
        left -= more
    return widths


def _measured(rows: Iterator[Sequence[Word]], *, columns: int) -> tuple[list[int], list[int]]:
    """Return the width of the longest text of each column, and that of its longest word."""
    texts = [0] * columns
    words = [0] * columns
    while part := list(islice(rows, _ROWS_AT_ONCE)):
        for number, column in enumerate(zip(*part, strict=True)):
            cells = {text for text, _ in column}
            texts[number] = max(texts[number], *map(_width, cells))
            words[number] = max([words[number], *map(_width, " ".join(cells).split())])
    return texts, words


def _pair_lines(pairs: Sequence[Sequence[Word]], room: int, *, folds_all: bool = False) -> Iterator[list[Word]]:
    """Yield the lines of names with their values; a value that does not fit beside its name stands below it."""
    indent = max((_width(name) for (name, _), _ in pairs), default=0) + _GAP
    for name, (text, style) in pairs:
        is_whole = style == "whole" and not folds_all
        longest = 0 if is_whole or style == _HINT else max(map(_width, text.split()), default=0)
        is_below = longest > room - indent
        margin = _GAP if is_below else indent
        if is_below and name[0]:
            yield [name]
        if style == _HINT:
            pieces = [*_hint_lines(text, room - margin, folds_all=folds_all)]
        else:
            pieces = [text] if is_whole else folded(text, room - margin)
        for number, piece in enumerate(pieces):
            begin = name if number == 0 and not is_below else ("", "")
            yield [begin, (" " * (margin - _width(begin[0])), ""), (piece, style)]


def _width(text: str) -> int:
    """Return how many columns a text takes: some letters take two, and marks on letters none."""
    if text.isascii():
        return len(text)
    return sum(
        0 if unicodedata.combining(letter) else 2 if unicodedata.east_asian_width(letter) in "WF" else 1
        for letter in text
    )
