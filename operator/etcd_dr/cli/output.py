"""Rendering of command output as text, JSON or YAML.

Human-readable output is a `Page` of lines, tables and hints, and follows these rules:

- Color never carries information on its own. NO_COLOR and TERM=dumb are respected.
- Text is wrapped to the terminal width. Piped output is not wrapped.
- Words are never split, so that IDs, digests and paths can be searched for and pasted.
- On a terminal, a long etcd-dr command continues after a backslash, so that it can be pasted.
- If a table is too wide even after wrapping, each row is printed as a list of labeled values.
- Tables have no borders, which would waste space and get in the way of copying values.
- All text is escaped, because names from buckets, members and files are untrusted.
"""

from __future__ import annotations

import contextlib
import os
import re
import select
import unicodedata
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum
from functools import lru_cache
from itertools import chain, islice, pairwise
from typing import TYPE_CHECKING, TextIO, TypeAlias

from etcd_dr.cli.line_continuation import MAX_COMMAND_COLUMNS, wrap_command
from etcd_dr.domain.json_text import dump_json, needs_ascii
from etcd_dr.domain.text import escape_unprintable
from etcd_dr.errors import LocalStorageFull
from etcd_dr.hints import ShellCommand, hint_parts
from etcd_dr.redaction import redact_keys
from etcd_dr.terminal import TRANSIENT_LINE

if TYPE_CHECKING:
    from etcd_dr.documents.base import JsonDocument

READER_GONE_STATUS = 141  # 128 + SIGPIPE, as if that signal had killed the process.
_SGR_CODES = {"good": "32", "bad": "1;31", "doubtful": "33", "weak": "2", "strong": "1"}
"""The terminal escape codes (ECMA-48 SGR parameters) for each text style.

Styles that are not listed here, such as `whole`, affect only the layout.
"""
_STATUSES_BY_STYLE = {
    "good": "ok met yes passed finished done healthy answers",
    "doubtful": "warning unknown at-risk yes-but reservation doubt inconclusive learner down never-started said-intact "
    "open new under-way aborting",
    "bad": "critical broken no obstacle failed damaged foreign wiped said-lost",
    "weak": "info unset note left-out aborted undone",
}
STATUS_STYLES = {word: style for style, words in _STATUSES_BY_STYLE.items() for word in words.split()}
_DEFAULT_COLUMNS = 80
_UNLIMITED_WIDTH = 1 << 30
_COLUMN_GAP = 2
BATCH_SIZE = 1000
"""The number of table rows or list items to format at a time.

Output is formatted in batches because the complete text can be larger than the database.
"""
_CELL_CACHE_SIZE = 64  # Most cells repeat the cell in the previous row.
_PREFERRED_COLUMN_WIDTH = 16
_MIN_COLUMN_WIDTH = 10
_MAX_PADDED_WIDTH = 256  # Without a limit, one very long etcd key would multiply the size of every row.
_WORD = re.compile(r"\S+")
_WORD_OR_CODE = re.compile(r"(?:`[^`]*`|\S)+")
_LINE_PREFIX = re.compile(r" *(?:[-*] |\d+\. +)?")
"""Matches the indentation and list marker at the start of a line.

When the line is wrapped, its continuation lines are aligned with the text after this prefix.
"""
_COMMAND_INDENT = "  "
_HINT = "hint"


class ReaderGone(Exception):
    """Raised when the process that reads the output, such as `head`, has closed the pipe.

    The command exits without printing an error.
    """


class Screen:
    """An output stream and its terminal capabilities.

    `columns` overrides the terminal width. If `wrap_commands` is set, long shell commands are wrapped like other text.
    Use that option only for output that users are not expected to copy and paste.
    """

    def __init__(self, stream: TextIO, *, columns: int | None = None, wrap_commands: bool = False) -> None:
        self.stream = stream
        self.columns = columns
        self.wrap_commands = wrap_commands

    @property
    def is_terminal(self) -> bool:
        return self.stream.isatty()

    @property
    def ascii_only(self) -> bool:
        """Whether JSON and YAML for this stream must escape all non-ASCII characters."""
        return needs_ascii(self.stream.encoding)

    @property
    def width(self) -> int | None:
        """The width in columns, or None if it is unlimited. The COLUMNS variable overrides the terminal's size."""
        if self.columns is not None or not self.is_terminal:
            return self.columns
        columns = os.environ.get("COLUMNS", "")
        if columns.isdigit() and int(columns):
            return int(columns)
        try:
            return os.get_terminal_size(self.stream.fileno()).columns or _DEFAULT_COLUMNS
        except (OSError, ValueError):
            return _DEFAULT_COLUMNS

    def check_reader(self) -> None:
        """Raise ReaderGone if the output pipe has been closed by its reader. This check writes nothing to the pipe."""
        try:
            poll = select.poll()
            poll.register(self.stream.fileno(), 0)
            is_gone = any(events & (select.POLLERR | select.POLLHUP) for _, events in poll.poll(0))
        except (OSError, ValueError):
            return  # A stream without a file descriptor is not a pipe.
        if is_gone and not self.is_terminal:
            redirect_to_null(self.stream)
            raise ReaderGone

    @property
    def can_redraw(self) -> bool:
        return self.is_terminal and os.environ.get("TERM", "dumb") not in ("dumb", "unknown")

    def write(self, text: str) -> None:
        """Write the text and flush the stream. Raises ReaderGone or LocalStorageFull if the write fails."""
        try:
            with TRANSIENT_LINE.hidden(), translate_write_errors(self.stream):
                self.stream.write(text)
                self.stream.flush()
        except UnicodeEncodeError:
            self.write(text.encode("ascii", "backslashreplace").decode("ascii"))

    def write_bytes(self, data: bytes) -> None:
        """Write the bytes without encoding or escaping them. Raises the same errors as `write`."""
        with TRANSIENT_LINE.hidden(), translate_write_errors(self.stream):
            remaining = memoryview(data)
            while remaining:  # With PYTHONUNBUFFERED, a write can be partial.
                remaining = remaining[self.stream.buffer.write(remaining) :]
            self.stream.buffer.flush()

    def line(self, text: str = "") -> None:
        self.write(f"{text}\n")


@contextlib.contextmanager
def translate_write_errors(stream: TextIO) -> Iterator[None]:
    """Convert a broken pipe to ReaderGone, and any other write error to LocalStorageFull."""
    try:
        yield
    except BrokenPipeError as error:
        redirect_to_null(stream)
        raise ReaderGone from error
    except OSError as error:
        redirect_to_null(stream)
        raise LocalStorageFull(f"cannot write the output: {error.strerror}", subject="standard output") from error


def redirect_to_null(stream: TextIO) -> None:
    """Redirect a broken stream to /dev/null, so that Python's final flush at exit does not fail."""
    with contextlib.suppress(OSError, ValueError):
        null_fd = os.open(os.devnull, os.O_WRONLY)
        os.dup2(null_fd, stream.fileno())
        os.close(null_fd)


Document: TypeAlias = "JsonDocument | Mapping[str, object]"


@dataclass(frozen=True, slots=True)
class LongDocument:
    """A document with one list that is too large to hold in memory.

    `items` replaces the value of `key` in `document`, and is serialized `batch_size` items at a time.
    """

    document: Document
    key: str
    items: Iterable[Document]
    batch_size: int = BATCH_SIZE


class OutputFormat(StrEnum):
    TABLE = "table"
    JSON = "json"
    YAML = "yaml"


def document_fields(document: Document) -> dict[str, object]:
    return dict(document) if isinstance(document, Mapping) else document.to_dict()


def document_text(output: OutputFormat, document: Document, *, ascii_only: bool) -> str:
    if output is OutputFormat.JSON:
        return dump_json(document_fields(document), indent=2, ascii_only=ascii_only) + "\n"
    from etcd_dr.domain.yaml_text import dump_yaml  # PyYAML is slow to import.

    return dump_yaml(document_fields(document), ascii_only=ascii_only)


def document_chunks(
    output: OutputFormat,
    document: Document,
    key: str,
    items: Iterable[object],
    *,
    ascii_only: bool,
    batch_size: int = BATCH_SIZE,
) -> Iterator[str]:
    """Yield the serialized document in chunks, with `items` as the list under `key`.

    The concatenated chunks equal the result of `document_text`, but the list is never held in memory all at once.
    """
    fields = document_fields(document)

    def serialize(batch: list[object]) -> str:
        return document_text(output, {**fields, key: batch}, ascii_only=ascii_only)

    # A placeholder item shows where the list is in the text. It is random, so that no real value can match it.
    placeholder = f"and-more-{os.urandom(8).hex()}"
    template = serialize([placeholder])
    prefix_length = template.rindex("\n", 0, template.rindex(placeholder)) + 1
    suffix_length = len(template) - prefix_length

    remaining = iter(items)
    start = 0
    batch = list(islice(remaining, batch_size))
    while next_batch := list(islice(remaining, batch_size)):
        yield serialize([*batch, placeholder])[start:-suffix_length]
        batch = next_batch
        start = prefix_length
    yield serialize(batch)[start:]


def stream_text(output: OutputFormat, document: Document, *, ascii_only: bool) -> str:
    """Serialize one document of a stream, as a single line of JSON or as YAML with a leading `---`."""
    if output is OutputFormat.JSON:
        return dump_json(document_fields(document), ascii_only=ascii_only) + "\n"
    return "---\n" + document_text(output, document, ascii_only=ascii_only)


StyledText = tuple[str, str]
"""A (text, style) pair. Text in the `whole` style is not wrapped, so that it can be pasted."""
Cell = str | int | StyledText | None


@dataclass(frozen=True, slots=True)
class Table:
    """A table of styled cells.

    The columns listed in `right` are right-aligned. A table without headings has two columns, for labels and values.
    """

    rows: Iterable[Sequence[StyledText]]
    """The rows, which must support repeated iteration."""
    headings: Sequence[str] = ()
    right: Sequence[str] = ()


@dataclass(frozen=True, slots=True)
class HintBlock:
    """A labeled hint in a command's output.

    Its text is wrapped and aligned to the right of the label, and each shell command is printed on its own line.
    """

    text: str
    label: str
    style: str


PageElement = Cell | Table | HintBlock | Iterable["PageElement"]
"""A line, a table, a hint, or an iterable of these elements. An empty string prints a blank line."""
Page = Iterator[PageElement]


def hint_block(text: str, *, label: str = "next: ", style: str = "") -> HintBlock:
    return HintBlock(redact_keys(text), label, style)


def hint_cell(text: str) -> StyledText:
    """Return a cell that displays a hint in a `key_value_table`."""
    return text, _HINT


def table(
    headings: Sequence[str], rows: Iterable[Sequence[Cell]], *, right: Sequence[str] = (), unknown: str = ""
) -> Table:
    return Table([[_escape_cell(unknown if cell is None else cell) for cell in row] for row in rows], headings, right)


def long_table(
    headings: Sequence[str], rows: Callable[[], Iterable[Sequence[str]]], *, right: Sequence[str] = ()
) -> Table:
    """Build a table whose rows are not kept in memory.

    The `rows` function is called twice: once to measure the column widths, and once to print the rows.
    """

    class LazyRows:
        def __iter__(self) -> Iterator[list[StyledText]]:
            return ([(escape_unprintable(text), "") for text in row] for row in rows())

    return Table(LazyRows(), headings, right)


def key_value_table(pairs: Iterable[tuple[Cell, Cell]]) -> Table:
    return Table([[_escape_cell(name), _escape_cell(value)] for name, value in pairs])


def _escape_cell(cell: Cell) -> StyledText:
    if isinstance(cell, tuple):
        text, style = cell
    else:
        text = "" if cell is None else str(cell)
        style = ""
    if style == _HINT:
        return text, style  # `_hint_lines` escapes each line of a hint.
    return escape_unprintable(text), style


def draw(screen: Screen, *parts: PageElement, indent: int = 0) -> None:
    lines = _render_lines(screen, parts, indent=indent, is_redrawn=False)
    while text := "".join(islice(lines, BATCH_SIZE)):
        screen.write(text)


def render_to_string(screen: Screen, *parts: PageElement, indent: int = 0, is_redrawn: bool = False) -> str:
    """Render the page elements as a string. If `is_redrawn` is set, truncate lines to the screen width."""
    return "".join(_render_lines(screen, parts, indent=indent, is_redrawn=is_redrawn))


def fit_on_line(screen: Screen, text: str, *, suffix: str = "") -> str:
    """Return the escaped text and the suffix, with the text shortened so that the line does not wrap."""
    width = (screen.width or _UNLIMITED_WIDTH) - 1  # Some terminals wrap as soon as the last column is filled.
    text = escape_unprintable(text)
    if _display_width(text + suffix) > width:
        suffix = f"...{suffix}"[:width]
        text = text[:width]
        while _display_width(text + suffix) > width:
            text = text[:-1]
    return text + suffix


def _render_lines(screen: Screen, parts: Sequence[PageElement], *, indent: int, is_redrawn: bool) -> Iterator[str]:
    max_width = (screen.width or _UNLIMITED_WIDTH) - indent
    use_color = screen.can_redraw or any(os.environ.get(name) for name in ("FORCE_COLOR", "TTY_COMPATIBLE"))
    codes = _SGR_CODES if use_color and os.environ.get("TERM") != "dumb" else {}
    if os.environ.get("NO_COLOR"):
        codes = {style: code[:1] for style, code in codes.items() if code[:1] in "12"}
    for line in _layout_lines([*parts], max_width, wrap_commands=is_redrawn or screen.wrap_commands):
        remaining = max_width if is_redrawn else _UNLIMITED_WIDTH
        output = " " * indent
        for word, style in line:
            piece = word[: max(remaining, 0)]
            remaining = remaining - len(word)
            output += f"\x1b[{codes[style]}m{piece}\x1b[0m" if style in codes and piece else piece
        yield f"{output.rstrip()}\n"


def _layout_lines(part: PageElement, max_width: int, *, wrap_commands: bool) -> Iterator[list[StyledText]]:
    if isinstance(part, Table):
        yield from (
            _table_lines(part, max_width)
            if part.headings
            else _pair_lines([*part.rows], max_width, wrap_commands=wrap_commands)
        )
    elif isinstance(part, HintBlock):
        label = escape_unprintable(part.label)
        for index, line in enumerate(
            _hint_lines(part.text, max_width - _display_width(label), wrap_commands=wrap_commands)
        ):
            yield [((" " * _display_width(label) if index else label) + line, part.style)]
    elif part is None or isinstance(part, str | int | tuple):
        text, style = _escape_cell(part)
        is_whole = style == "whole" and not wrap_commands
        yield from ([(line, style)] for line in ([text] if is_whole else _wrap_prose(text, max_width)))
    else:
        for child in part:
            yield from _layout_lines(child, max_width, wrap_commands=wrap_commands)


def _hint_lines(text: str, width: int, *, wrap_commands: bool) -> Iterator[str]:
    for part in hint_parts(text):
        if isinstance(part, ShellCommand):
            yield from _command_lines(escape_unprintable(part.text), width, as_prose=wrap_commands)
        else:
            yield from _wrap_prose(escape_unprintable(part), width)


def _command_lines(command: str, width: int, *, as_prose: bool) -> list[str]:
    if as_prose:
        return _wrap_prose(_COMMAND_INDENT + command, width)
    is_piped = width > _UNLIMITED_WIDTH // 2  # Labels and indentation have been subtracted from the width.
    columns = width if is_piped else min(width, MAX_COMMAND_COLUMNS)
    return [_COMMAND_INDENT + line for line in wrap_command(command, columns - len(_COMMAND_INDENT))]


def _wrap_prose(text: str, width: int) -> list[str]:
    """Word-wrap a line of text, preserving its indentation. Text in backticks is never split."""
    match = _LINE_PREFIX.match(text)
    prefix = match[0] if match else ""
    first, *rest = wrap_text(text.removeprefix(prefix), width - len(prefix), words=_WORD_OR_CODE)
    return [prefix + first, *(" " * len(prefix) + line for line in rest)]


def wrap_text(text: str, width: int, *, words: re.Pattern[str] = _WORD) -> list[str]:
    if len(text) <= width:
        return [text.rstrip()]
    breaks = [0]
    for word in words.finditer(text):
        if word.end() - breaks[-1] > width and word.start() > breaks[-1]:
            breaks.append(word.start())
    return [text[start:end].rstrip() for start, end in pairwise([*breaks, len(text)])]


def _table_lines(table: Table, max_width: int) -> Iterator[list[StyledText]]:
    headings = [(heading, "strong") for heading in table.headings]
    natural_widths, longest_words = _measure_columns(chain([headings], table.rows), columns=len(headings))
    for minimum in (_PREFERRED_COLUMN_WIDTH, _MIN_COLUMN_WIDTH):
        # A minimum width prevents long text from being wrapped to one word per line.
        min_widths = [max(word, min(text, minimum)) for text, word in zip(natural_widths, longest_words, strict=True)]
        widths = _fit_columns(natural_widths, min_widths, max_width=max_width)
        if widths is not None:
            break
    if widths is None:
        for index, row in enumerate(table.rows):
            if index:
                yield [("", "")]
            pairs = [(heading, (text, style)) for heading, (text, style) in zip(headings, row, strict=True) if text]
            yield from _pair_lines(pairs, max_width)
        return
    padded = lru_cache(_CELL_CACHE_SIZE)(_pad_cell)
    are_right = [heading in table.right for heading in table.headings]
    for line in chain([headings], table.rows):
        cells = [*map(padded, line, widths, are_right)]
        for index in range(max(map(len, cells))):
            words: list[StyledText] = []
            for cell, width in zip(cells, widths, strict=True):
                words += cell[index] if index < len(cell) else padded(("", ""), width, False)[0]
            yield words


def _pad_cell(cell: StyledText, width: int, is_right: bool) -> list[tuple[StyledText, ...]]:
    text, style = cell
    lines: list[tuple[StyledText, ...]] = []
    for piece in wrap_text(text, width):
        padding = " " * (min(width, _MAX_PADDED_WIDTH) - _display_width(piece))
        before = padding if is_right else ""
        after = ("" if is_right else padding) + " " * _COLUMN_GAP
        if style:
            lines.append(((before, ""), (piece, style), (after, "")))
        else:
            lines.append(((before + piece + after, ""),))
    return lines


def _fit_columns(natural_widths: Sequence[int], min_widths: Sequence[int], *, max_width: int) -> list[int] | None:
    """Return the width of each column, or None if even the minimum widths do not fit."""
    widths = list(min_widths)
    remaining = max_width - sum(widths) - _COLUMN_GAP * (len(widths) - 1)
    if remaining < 0:
        return None
    for index in sorted(range(len(widths)), key=lambda n: natural_widths[n] - min_widths[n]):
        extra = min(remaining, natural_widths[index] - widths[index])
        widths[index] += extra
        remaining -= extra
    return widths


def _measure_columns(rows: Iterator[Sequence[StyledText]], *, columns: int) -> tuple[list[int], list[int]]:
    """Return the maximum cell width and maximum word width of each column, as two lists."""
    texts = [0] * columns
    words = [0] * columns
    while batch := list(islice(rows, BATCH_SIZE)):
        for index, column in enumerate(zip(*batch, strict=True)):
            cells = {text for text, _ in column}
            texts[index] = max(texts[index], *map(_display_width, cells))
            words[index] = max([words[index], *map(_display_width, " ".join(cells).split())])
    return texts, words


def _pair_lines(
    pairs: Sequence[Sequence[StyledText]], max_width: int, *, wrap_commands: bool = False
) -> Iterator[list[StyledText]]:
    indent = max((_display_width(name) for (name, _), _ in pairs), default=0) + _COLUMN_GAP
    for name, (text, style) in pairs:
        is_whole = style == "whole" and not wrap_commands
        longest = 0 if is_whole or style == _HINT else max(map(_display_width, text.split()), default=0)
        is_below = longest > max_width - indent
        margin = _COLUMN_GAP if is_below else indent
        if is_below and name[0]:
            yield [name]
        if style == _HINT:
            pieces = [*_hint_lines(text, max_width - margin, wrap_commands=wrap_commands)]
        else:
            pieces = [text] if is_whole else wrap_text(text, max_width - margin)
        for index, piece in enumerate(pieces):
            label = name if index == 0 and not is_below else ("", "")
            yield [label, (" " * (margin - _display_width(label[0])), ""), (piece, style)]


def _display_width(text: str) -> int:
    """Return the display width of the text. Wide characters take two columns, and combining characters take none."""
    if text.isascii():
        return len(text)
    return sum(
        2 if unicodedata.east_asian_width(character) in "WF" else 1
        for character in text
        if not unicodedata.combining(character)
    )
