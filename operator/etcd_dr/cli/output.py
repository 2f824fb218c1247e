"""Rendering of command output as text, JSON or YAML.

Results go to standard output. Progress, notes and errors go to standard error. The JSON and YAML keys are stable
(docs/reference/json-output.md). Human-readable output is a `Page` of lines, tables and hints, and follows these rules:

- Color never carries information on its own. NO_COLOR and TERM=dumb are respected.
- Text is wrapped to the terminal width. Piped output is not wrapped.
- Words and commands are never split, so that IDs, digests and paths can be searched for and pasted.
- If a table is too wide even after wrapping, each row is printed as a list of labeled values.
- Tables have no borders, which would waste space and get in the way of copying values.
- All text is escaped with `plain`, because names from buckets, members and files are untrusted.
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
from enum import StrEnum
from functools import lru_cache
from itertools import chain, islice, pairwise
from typing import TYPE_CHECKING, TextIO, TypeAlias

from etcd_dr.domain.text import plain
from etcd_dr.errors import LocalStorageFull
from etcd_dr.hints import ShellCommand, hint_parts

if TYPE_CHECKING:
    from etcd_dr.documents.base import JsonDocument

READER_GONE_STATUS = 141  # 128 + SIGPIPE, as if that signal had killed the process.
_CODES = {"good": "32", "bad": "1;31", "doubtful": "33", "weak": "2", "strong": "1"}
"""The ECMA-48 SGR parameters for each style. Other styles, such as `whole`, affect only the layout."""
_JUDGED = {
    "good": "ok met yes passed finished done healthy answers",
    "doubtful": "warning unknown at-risk yes-but reservation doubt inconclusive learner down never-started said-intact "
    "open new under-way aborting",
    "bad": "critical broken no obstacle failed damaged foreign wiped said-lost",
    "weak": "info unset note left-out aborted undone",
}
STYLE_OF = {word: style for style, words in _JUDGED.items() for word in words.split()}
"""The display style for each status value, such as a member state or a verification result."""
_USUAL_COLUMNS = 80
_ANY_WIDTH = 1 << 30
_GAP = 2
_ROWS_AT_ONCE = 1000
"""Long tables and lists are processed in batches, because their complete text can be larger than the database."""
_RECENT_CELLS = 64  # Most cells repeat the cell in the previous row.
_COMFORTABLE_COLUMNS = 16
_BEARABLE_COLUMNS = 10
_WORD = re.compile(r"\S+")
_WORD_OR_CODE = re.compile(r"(?:`[^`]*`|\S)+")
_LINE_PREFIX = re.compile(r" *(?:[-*] |\d+\. +)?")
"""The indentation and list marker of a line. Wrapped lines are aligned with the text that follows it."""
_COMMAND_INDENT = "  "
_HINT = "hint"


class ReaderGone(Exception):
    """The process that reads the output, such as `head`, closed the pipe. The command then exits silently."""


class Screen:
    """An output stream and its terminal capabilities.

    `columns` overrides the terminal width. If `wrap_commands` is set, long commands are also wrapped, which suits
    output that is not meant to be pasted.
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
        """The width in columns, or None if it is unlimited. The COLUMNS variable overrides the terminal's size."""
        if self.columns is not None or not self.is_terminal:
            return self.columns
        columns = os.environ.get("COLUMNS", "")
        if columns.isdigit() and int(columns):
            return int(columns)
        try:
            return os.get_terminal_size(self.stream.fileno()).columns or _USUAL_COLUMNS
        except (OSError, ValueError):
            return _USUAL_COLUMNS

    def check_reader(self) -> None:
        """Raise ReaderGone if the reader has closed the pipe, without writing to it."""
        try:
            poll = select.poll()
            poll.register(self.stream.fileno(), 0)
            is_gone = any(events & (select.POLLERR | select.POLLHUP) for _, events in poll.poll(0))
        except (OSError, ValueError):
            return  # A stream without a file descriptor is not a pipe.
        if is_gone and not self.is_terminal:
            silence(self.stream)
            raise ReaderGone

    @property
    def can_redraw(self) -> bool:
        """Whether the terminal supports overwriting previous lines."""
        return self.is_terminal and os.environ.get("TERM", "dumb") not in ("dumb", "unknown")

    def write(self, text: str) -> None:
        """Write the text and flush the stream. Raises ReaderGone or LocalStorageFull if the write fails."""
        try:
            with written_to(self.stream):
                self.stream.write(text)
                self.stream.flush()
        except UnicodeEncodeError:
            self.write(text.encode("ascii", "backslashreplace").decode("ascii"))

    def line(self, text: str = "") -> None:
        self.write(f"{text}\n")


@contextlib.contextmanager
def written_to(stream: TextIO) -> Iterator[None]:
    """Convert a broken pipe to ReaderGone, and any other write error to LocalStorageFull."""
    try:
        yield
    except BrokenPipeError as error:
        silence(stream)
        raise ReaderGone from error
    except OSError as error:
        silence(stream)
        raise LocalStorageFull(f"cannot write the output: {error.strerror}", subject="standard output") from error


def silence(stream: TextIO) -> None:
    """Redirect a broken stream to /dev/null, so that Python's final flush at exit does not fail."""
    with contextlib.suppress(OSError, ValueError):
        null_fd = os.open(os.devnull, os.O_WRONLY)
        os.dup2(null_fd, stream.fileno())
        os.close(null_fd)


Document: TypeAlias = "JsonDocument | Mapping[str, object]"


class Output(StrEnum):
    TABLE = "table"
    JSON = "json"
    YAML = "yaml"


def _to_dict(document: Document) -> dict[str, object]:
    return dict(document) if isinstance(document, Mapping) else document.to_dict()


def document_text(output: Output, document: Document) -> str:
    """Return the document as JSON or YAML with a trailing newline."""
    if output is Output.JSON:
        return json.dumps(_to_dict(document), indent=2, ensure_ascii=False) + "\n"
    from etcd_dr.domain.yaml_text import yaml_text  # PyYAML is slow to import.

    return yaml_text(_to_dict(document))


def long_document_text(
    output: Output, document: Document, key: str, items: Iterable[object], *, at_once: int = _ROWS_AT_ONCE
) -> Iterator[str]:
    """Yield the serialized document in chunks, with `items` as the list under `key`.

    The concatenated chunks equal the result of `document_text`, but the list is never held in memory all at once.
    """
    fields = _to_dict(document)

    def serialize(batch: list[object]) -> str:
        return document_text(output, {**fields, key: batch})

    # A placeholder item shows where the list is in the text. It is random, so that no real value can match it.
    placeholder = f"and-more-{os.urandom(8).hex()}"
    template = serialize([placeholder])
    prefix_length = template.rindex("\n", 0, template.rindex(placeholder)) + 1
    suffix_length = len(template) - prefix_length

    remaining = iter(items)
    start = 0
    batch = list(islice(remaining, at_once))
    while next_batch := list(islice(remaining, at_once)):
        yield serialize([*batch, placeholder])[start:-suffix_length]
        batch = next_batch
        start = prefix_length
    yield serialize(batch)[start:]


def stream_text(output: Output, document: Document) -> str:
    """Serialize one document of a stream, as a single line of JSON or as YAML with a leading `---`."""
    if output is Output.JSON:
        return json.dumps(_to_dict(document), ensure_ascii=False) + "\n"
    return "---\n" + document_text(output, document)


Word = tuple[str, str]
"""A (text, style) pair. Text in the `whole` style is not wrapped, so that it can be pasted."""
Cell = str | int | Word | None


@dataclass(frozen=True, slots=True)
class Table:
    """A table of styled cells.

    The columns listed in `right` are right-aligned. A table without headings has two columns, for labels and values.
    """

    rows: Iterable[Sequence[Word]]
    """The rows, which must support repeated iteration."""
    headings: Sequence[str] = ()
    right: Sequence[str] = ()


@dataclass(frozen=True, slots=True)
class HintBlock:
    """A hint after a label. Sentences are wrapped and aligned after the label, and each command has its own line."""

    text: str
    label: str
    style: str


Part = Cell | Table | HintBlock | Iterable["Part"]
"""A line, a table, a hint, or an iterable of these elements. An empty string prints a blank line."""
Page = Iterator[Part]


def hint_block(text: str, *, label: str = "next: ", style: str = "") -> HintBlock:
    """Return a page element for a hint or a plain sentence. An empty hint prints nothing."""
    return HintBlock(text, label, style)


def hint_cell(text: str) -> Word:
    """Return a cell that displays a hint in a `key_value_table`."""
    return text, _HINT


def table(
    headings: Sequence[str], rows: Iterable[Sequence[Cell]], *, right: Sequence[str] = (), unknown: str = ""
) -> Table:
    """Build a table. The columns listed in `right` are right-aligned, and None is displayed as `unknown`."""
    return Table([[_word(unknown if cell is None else cell) for cell in row] for row in rows], headings, right)


def long_table(
    headings: Sequence[str], rows: Callable[[], Iterable[Sequence[str]]], *, right: Sequence[str] = ()
) -> Table:
    """Build a table whose rows are not kept in memory. `rows` is called once to measure them and once to print them."""

    class LazyRows:
        def __iter__(self) -> Iterator[list[Word]]:
            return ([(plain(text), "") for text in row] for row in rows())

    return Table(LazyRows(), headings, right)


def facts(pairs: Iterable[tuple[Cell, Cell]]) -> Table:
    """Build a two-column table of labels and values."""
    return Table([[_word(name), _word(value)] for name, value in pairs])


def _word(cell: Cell) -> Word:
    if isinstance(cell, tuple):
        text, style = cell
    else:
        text = "" if cell is None else str(cell)
        style = ""
    if style == _HINT:
        return text, style  # `_hint_lines` escapes each line of a hint.
    return plain(text), style


def draw(screen: Screen, *parts: Part, indent: int = 0) -> None:
    """Write a page to the screen."""
    lines = _shown_lines(screen, parts, indent=indent, is_redrawn=False)
    while text := "".join(islice(lines, _ROWS_AT_ONCE)):
        screen.write(text)


def rendered(screen: Screen, *parts: Part, indent: int = 0, is_redrawn: bool = False) -> str:
    """Return the text that `draw` would write. If `is_redrawn` is set, lines are truncated to the screen width."""
    return "".join(_shown_lines(screen, parts, indent=indent, is_redrawn=is_redrawn))


def _shown_lines(screen: Screen, parts: Sequence[Part], *, indent: int, is_redrawn: bool) -> Iterator[str]:
    max_width = (screen.width or _ANY_WIDTH) - indent
    use_color = screen.can_redraw or any(os.environ.get(name) for name in ("FORCE_COLOR", "TTY_COMPATIBLE"))
    codes = _CODES if use_color and os.environ.get("TERM") != "dumb" else {}
    if os.environ.get("NO_COLOR"):
        codes = {style: code[:1] for style, code in codes.items() if code[:1] in "12"}
    for line in _lines([*parts], max_width, folds_all=is_redrawn or screen.folds_all):
        remaining = max_width if is_redrawn else _ANY_WIDTH
        output = " " * indent
        for word, style in line:
            piece = word[: max(remaining, 0)]
            remaining = remaining - len(word)
            output += f"\x1b[{codes[style]}m{piece}\x1b[0m" if style in codes and piece else piece
        yield f"{output.rstrip()}\n"


def _lines(part: Part, max_width: int, *, folds_all: bool) -> Iterator[list[Word]]:
    """Yield each line of a page element as a list of styled fragments."""
    if isinstance(part, Table):
        yield from (
            _table_lines(part, max_width)
            if part.headings
            else _pair_lines([*part.rows], max_width, folds_all=folds_all)
        )
    elif isinstance(part, HintBlock):
        label = plain(part.label)
        for index, line in enumerate(_hint_lines(part.text, max_width - _width(label), folds_all=folds_all)):
            yield [((" " * _width(label) if index else label) + line, part.style)]
    elif part is None or isinstance(part, str | int | tuple):
        text, style = _word(part)
        is_whole = style == "whole" and not folds_all
        yield from ([(line, style)] for line in ([text] if is_whole else _wrapped(text, max_width)))
    else:
        for child in part:
            yield from _lines(child, max_width, folds_all=folds_all)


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
    return [text[start:end].rstrip() for start, end in pairwise([*breaks, len(text)])]


def _table_lines(table: Table, max_width: int) -> Iterator[list[Word]]:
    headings = [(heading, "strong") for heading in table.headings]
    natural_widths, longest_words = _measured(chain([headings], table.rows), columns=len(headings))
    for minimum in (_COMFORTABLE_COLUMNS, _BEARABLE_COLUMNS):
        # A minimum width prevents long text from being wrapped to one word per line.
        min_widths = [max(word, min(text, minimum)) for text, word in zip(natural_widths, longest_words, strict=True)]
        widths = _fitted(natural_widths, min_widths, room=max_width)
        if widths is not None:
            break
    if widths is None:
        for index, row in enumerate(table.rows):
            if index:
                yield [("", "")]
            pairs = [(heading, (text, style)) for heading, (text, style) in zip(headings, row, strict=True) if text]
            yield from _pair_lines(pairs, max_width)
        return
    padded = lru_cache(_RECENT_CELLS)(_padded)
    are_right = [heading in table.right for heading in table.headings]
    for line in chain([headings], table.rows):
        cells = [*map(padded, line, widths, are_right)]
        for index in range(max(map(len, cells))):
            words: list[Word] = []
            for cell, width in zip(cells, widths, strict=True):
                words += cell[index] if index < len(cell) else [(" " * (width + _GAP), "")]
            yield words


def _padded(cell: Word, width: int, is_right: bool) -> list[tuple[Word, ...]]:
    """Return the wrapped lines of a cell, each padded to the column width plus the gap between columns."""
    text, style = cell
    lines: list[tuple[Word, ...]] = []
    for piece in folded(text, width):
        padding = " " * (width - _width(piece))
        before = padding if is_right else ""
        after = ("" if is_right else padding) + " " * _GAP
        if style:
            lines.append(((before, ""), (piece, style), (after, "")))
        else:
            lines.append(((before + piece + after, ""),))
    return lines


def _fitted(natural_widths: Sequence[int], min_widths: Sequence[int], *, room: int) -> list[int] | None:
    """Return the width of each column, or None if even the minimum widths do not fit."""
    widths = list(min_widths)
    remaining = room - sum(widths) - _GAP * (len(widths) - 1)
    if remaining < 0:
        return None
    for index in sorted(range(len(widths)), key=lambda n: natural_widths[n] - min_widths[n]):
        extra = min(remaining, natural_widths[index] - widths[index])
        widths[index] += extra
        remaining -= extra
    return widths


def _measured(rows: Iterator[Sequence[Word]], *, columns: int) -> tuple[list[int], list[int]]:
    """Return two lists with one width per column: the widest cell, and the widest single word."""
    texts = [0] * columns
    words = [0] * columns
    while batch := list(islice(rows, _ROWS_AT_ONCE)):
        for index, column in enumerate(zip(*batch, strict=True)):
            cells = {text for text, _ in column}
            texts[index] = max(texts[index], *map(_width, cells))
            words[index] = max([words[index], *map(_width, " ".join(cells).split())])
    return texts, words


def _pair_lines(pairs: Sequence[Sequence[Word]], max_width: int, *, folds_all: bool = False) -> Iterator[list[Word]]:
    """Yield the lines of a key-value table. A value that does not fit next to its label is placed below it."""
    indent = max((_width(name) for (name, _), _ in pairs), default=0) + _GAP
    for name, (text, style) in pairs:
        is_whole = style == "whole" and not folds_all
        longest = 0 if is_whole or style == _HINT else max(map(_width, text.split()), default=0)
        is_below = longest > max_width - indent
        margin = _GAP if is_below else indent
        if is_below and name[0]:
            yield [name]
        if style == _HINT:
            pieces = [*_hint_lines(text, max_width - margin, folds_all=folds_all)]
        else:
            pieces = [text] if is_whole else folded(text, max_width - margin)
        for index, piece in enumerate(pieces):
            label = name if index == 0 and not is_below else ("", "")
            yield [label, (" " * (margin - _width(label[0])), ""), (piece, style)]


def _width(text: str) -> int:
    """Return the display width of the text. Wide characters take two columns, and combining characters take none."""
    if text.isascii():
        return len(text)
    return sum(
        2 if unicodedata.east_asian_width(character) in "WF" else 1
        for character in text
        if not unicodedata.combining(character)
    )
