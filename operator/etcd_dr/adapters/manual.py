"""The pages of the documentation, as they came with the program, for when nothing else answers; and
which section answers a question.

- A wheel carries them beside the packages; a checkout has them in `docs/`.
- A page is named as its file is, without `docs/` and `.md`; the index of a folder has the folder's name. A section is
  `page/heading`, with the heading as links have it: a heading with what stands below it, up to the next one.
- `aliases.toml` has the former names of pages and sections, and additional search keywords for pages.
- A link to a page is shown as a path from `docs/`, which the command accepts. A link to any other file is shown as a URL.
- Anything else than a name is a question. A word counts where it stands: most in a heading or among the words that
  people use for a page (`also`), then in the page's name and title, least in running text. One that few sections have
  counts more than one that most have.
- Words are compared without their endings (`restoring`, `restore`), and a word that no page has is
  taken for the one that looks most like it.
- A code, an option or a name (`db.near_quota`, `--keep-last`, `EtcdDRQuorumLost`) is looked for as it is written: first
  in the rows of tables, which explain such things, then in running text.
"""

from __future__ import annotations

import math
import posixpath
import re
import tomllib
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from difflib import get_close_matches
from functools import cache, cached_property
from pathlib import Path

import etcd_dr
from etcd_dr.errors import FileUnreadable, UsageError
from etcd_dr.hints import ShellCommand, hint

_LIST_PAGES = hint("To list all pages, run:", ShellCommand("etcd-dr docs"))
_HEADING = re.compile(r"^(?P<marks>#{1,4}) (?P<title>.+)$")
_WORD = re.compile(r"[a-z0-9]*[a-z][a-z0-9]*")
_SIGN = re.compile(r"--?[a-z][\w-]*|\w*[a-z]\w*(?:[._/]\w+)+|\w*_\w+|(?:[A-Z]+[a-z]+){2,}[A-Z]*[a-z]*")
_ENDING = re.compile(r"(?<=\w{4})(?:ations?|ments?|ings?|ions?|ies|ers?|ed|es|s|e|y)$|(?<=\w{3})s$")
_NOT_ASKED = frozenset(
    _WORD.findall("""
        about after all am an and any are as at be been before but by can cannot could did do does doing etcd dr error
        for from get got had has have help how if in into is it its just like me my need next no not of on or our out
        please should so some such that the their them then there these they this to too up us use using want was we
        what when where which who why will with without would you your
    """)
)
"""Words that do not tell what a question is about."""
_HEADING_WEIGHT = 6.0
_PAGE_WEIGHT = 2.5
_LEAST_WEIGHT = 1.0
_LEAST_SHARE = 0.45
_CLEARLY = 1.3
"""How much better than the next one a section must be to be shown alone."""
_AT_ALL = 2.5
"""How much worse than the best one a section may be to be named."""
_REPOSITORY = "https://github.com/etcd-dr/etcd-dr/blob/main"
_INDEX = "README"
_ALERTS = "reference/alerts"
_ALERT = re.compile(r"^\| `(?P<alert>\w+)` \| \[[^\]]*\]\((?P<page>runbooks/[\w-]+)\.md\)", re.MULTILINE)
_LINK = re.compile(r"(?<=\]\()(?!\w+:|#)(?P<path>[^)#\s]+)(?P<place>#[^)\s]*)?(?=\))")
_NAME = re.compile(r"[\w./-]*[/-][\w./#-]*")
_LISTED_PAGE = re.compile(r"^[-|] \[[^\]]+\]\((?P<path>[\w./-]+\.md)\)", re.MULTILINE)
_OUTAGE = "outage"
_FOLDERS = ("getting-started", "how-to", "runbooks", "concepts", "reference", "development")
_ALIASES_FILE = "aliases.toml"
_MOST = 6
_FEW = 3
"""So many sections that explain a code are shown together."""
_FOR_DEVELOPERS = ("architecture", "development", "decisions", "benchmarks", "stored-format")


@dataclass(frozen=True, slots=True)
class Section:
    """A heading and the text right below it. `name` is what it is shown by: `page`, or `page/heading`."""

    name: str
    title: str
    page_title: str
    text: str
    also: str = ""
    """Other words that people use for it."""
    importance: float = 1.0
    """Below 1 for what lists things, and so has most words and answers few questions."""


def sections(name: str, text: str) -> Iterator[Section]:
    """Yield the sections of a page in their order; the first one has the page's own name."""
    found: list[tuple[str, list[str]]] = []
    is_code = False
    for line in text.splitlines():
        is_code ^= line.lstrip().startswith("```")
        heading = None if is_code else _HEADING.match(line)
        if heading:
            found.append((heading["title"], []))
        elif found:
            found[-1][1].append(line)
    for number, (title, lines) in enumerate(found):
        yield Section(f"{name}/{anchor(title)}" if number else name, title, found[0][0], "\n".join(lines).strip())


def anchor(title: str) -> str:
    """Return what a link to a heading ends with, as GitHub makes it."""
    return re.sub(r"[^\w -]", "", title.lower()).replace(" ", "-")


def rows_about(sign: str, found: Iterable[Section]) -> Iterator[tuple[Section, str]]:
    """Yield the table rows that explain a sign, each below the head of its table, with their sections."""
    row = re.compile(rf"^\|[^|]*`{re.escape(sign)}(?![\w.-])[^|]*\|.*$", re.MULTILINE)
    for section in found:
        for match in row.finditer(section.text):
            head = re.findall(r"^\|.*\n\|[ |:-]+\n", section.text[: match.start()], re.MULTILINE)
            yield section, f"{head[-1] if head else ''}{match.group()}"


def signs(question: str) -> list[str]:
    """Return what a question has that is looked for as it is."""
    return [sign.strip("`'\"") for sign in _SIGN.findall(question)]


class Index:
    """What the sections are about, word by word."""

    def __init__(self, found: Iterable[Section]) -> None:
        self.sections: Sequence[Section] = list(found)
        self._weights: dict[str, dict[int, float]] = {}
        """Of each word in the sections that have it, by their numbers."""
        for number, section in enumerate(self.sections):
            for word, weight in _weights(section):
                self._weights.setdefault(word, {})[number] = weight

    def knows(self, word: str) -> bool:
        """Return whether any section has this word."""
        return all(stem in self._weights for stem in _words(word))

    def best(self, question: str) -> list[Section]:
        """Return the section that clearly answers a question; else those that may, the best first;
        empty: there is none."""
        ranked = self._ranked(question)
        best = ranked[0][0] if ranked else 0
        near = [section for weight, section in ranked if weight * _CLEARLY > best]
        return near if len(near) == 1 else [section for weight, section in ranked if weight * _AT_ALL > best]

    def _ranked(self, question: str) -> list[tuple[float, Section]]:
        asked = [self._known(word) for word in dict.fromkeys(_words(question))]
        rarity = {word: math.log(1 + len(self.sections) / len(self._weights[word])) for word in asked if word}
        if len(rarity) < len(asked) * _LEAST_SHARE:
            return []
        found: dict[int, tuple[float, float]] = {}
        for word, rare in rarity.items():
            for number, weight in self._weights[word].items():
                so_far, covered = found.get(number, (0.0, 0.0))
                found[number] = so_far + rare * weight, covered + rare
        whole = sum(rarity.values())
        ranked = [
            (weight * (covered / whole) ** 2 * self.sections[number].importance, self.sections[number])
            for number, (weight, covered) in found.items()
        ]
        return sorted((each for each in ranked if each[0] > _LEAST_WEIGHT), key=lambda each: -each[0])

    def _known(self, word: str) -> str:
        """Return the word, or the one that it was probably meant to be; empty where there is none."""
        if word in self._weights:
            return word
        return next(iter(get_close_matches(word, self._weights, n=1, cutoff=0.8)), "")


def _weights(section: Section) -> Iterator[tuple[str, float]]:
    """Yield each word of a section with its weight: in a short heading it says more than in a long one."""
    text = Counter(_words(section.text))
    heading = set(_words(section.title))
    places = dict.fromkeys(_words(f"{section.name} {section.page_title}"), _PAGE_WEIGHT)
    places |= dict.fromkeys(heading, _HEADING_WEIGHT * (1 + 1 / (len(heading) or 1)) / 2)
    places |= dict.fromkeys(_words(section.also), _HEADING_WEIGHT)
    for word in text.keys() | places.keys():
        yield word, places.get(word, 0) + text[word] / (text[word] + 2)


def _words(text: str) -> list[str]:
    return [stem for stem in map(_stem, _WORD.findall(text.lower())) if stem]


@cache
def _stem(word: str) -> str:
    """Return the word without its ending; empty for one that does not tell what a question is about."""
    return "" if len(word) == 1 or word in _NOT_ASKED else _ENDING.sub("", word)


@dataclass(frozen=True, slots=True)
class ManualPage:
    """One page, or a section of one. `text` is Markdown, with the title as its first heading."""

    name: str
    text: str
    page_title: str = ""
    """Of the page that a section is of."""

    @property
    def title(self) -> str:
        return self.text.partition("\n")[0].lstrip("# ")


class Manual:
    """The pages below a directory: what people read first, then the runbooks."""

    def __init__(self, directory: Path) -> None:
        files = {_name(file.relative_to(directory)): file for file in sorted(directory.rglob("*.md"))}
        self._files = {file.relative_to(directory).as_posix() for file in files.values()}
        pages = [
            ManualPage(
                name, self._with_addresses(file.read_text("utf-8"), file.relative_to(directory).parent.as_posix())
            )
            for name, file in files.items()
        ]
        self.pages: Sequence[ManualPage] = sorted(pages, key=lambda page: "/" in page.name)
        aliases_file = directory / _ALIASES_FILE
        aliases = tomllib.loads(aliases_file.read_text("utf-8")) if aliases_file.is_file() else {}
        self.former_names: Mapping[str, str] = aliases.get("names", {})
        self.keywords: Mapping[str, str] = aliases.get("keywords", {})

    @classmethod
    def installed(cls, package: Path = Path(etcd_dr.__file__).parent) -> Manual:
        """Return the pages that belong to this package. Raises FileUnreadable where it was packed without them."""
        manual = cls(_pages_of(package))
        if not manual.pages:
            raise FileUnreadable(
                "the manual is not installed",
                subject=str(_pages_of(package)),
                next_step="Install etcd-dr from its wheel or container image, or read docs/ in the source repository.",
            )
        return manual

    @staticmethod
    def moment_script() -> bytes:
        """Return the script that builds a moment between two snapshots without etcd-dr. Raises FileUnreadable."""
        script = _pages_of(Path(etcd_dr.__file__).parent) / "moment.py"
        try:
            return script.read_bytes()
        except OSError as error:
            raise FileUnreadable(
                "the point-in-time recovery script is not installed",
                subject=str(script),
                next_step="Install etcd-dr from its wheel, archive or container image.",
            ) from error

    def contents(self) -> Iterator[tuple[str, Sequence[ManualPage]]]:
        """Yield the table of contents: each heading of the folders' index pages, with the pages listed under it."""
        yield "In an outage", [self.page(_OUTAGE)]
        for folder in _FOLDERS:
            index = self.page(folder)
            groups = {section.title: _LISTED_PAGE.findall(section.text) for section in sections(folder, index.text)}
            groups = {title: paths for title, paths in groups.items() if paths}
            for title, paths in groups.items():
                heading = index.title if len(groups) == 1 else f"{index.title} / {title}"
                yield heading, [self.page(path) for path in paths]

    def find(self, question: str) -> Sequence[ManualPage]:
        """Return the page or section that is named or that clearly answers; else those that may, the best first.

        Raises UsageError where there is none.
        """
        forms = (question, f"{question}s", question.removesuffix("s"))
        named = next(filter(None, map(self._named, forms)), None) or self._named(self._misspelt(question))
        if named is not None:
            return [named]
        headed = [
            each for each in self._index.sections if anchor(each.title) == anchor(question.removeprefix("etcd-dr "))
        ]
        found = (
            headed[:1] or self._by_sign(question) or ([] if _NAME.fullmatch(question) else self._index.best(question))
        )
        if not found:
            raise UsageError("no page of the manual matches this search", subject=question, next_step=_LIST_PAGES)
        return [self.page(each.name) if isinstance(each, Section) else each for each in found[:_MOST]]

    def unmentioned_words(self, question: str) -> list[str]:
        """Return the words of a question that no page contains. `find` ignores them or searches for similar words."""
        if self._named(question) is not None:
            return []
        return [word for word in dict.fromkeys(_WORD.findall(question.lower())) if not self._index.knows(word)]

    def page(self, word: str) -> ManualPage:
        """Return the page or section of that name, or the runbook of that alert. Raises UsageError."""
        found = self._named(word)
        if found is None:
            raise UsageError("the manual has no page with this name", subject=word, next_step=_LIST_PAGES)
        return found

    def _named(self, word: str) -> ManualPage | None:
        path, _, place = word.strip().removeprefix("../").removeprefix("docs/").partition("#")
        wanted = path.removesuffix(".md").removesuffix(f"/{_INDEX}")
        wanted = self._runbooks.get(wanted, wanted)
        if wanted.startswith("adr/"):  # Each decision used to have its own page.
            wanted = "adr"
        for former_name in (f"{wanted}/{place}", wanted):
            if former_name in self.former_names:
                target, _, target_place = self.former_names[former_name].partition("#")
                page = self._current(target, target_place)
                return page and replace(page, name=former_name)
        return self._current(wanted, place)

    def _current(self, wanted: str, place: str) -> ManualPage | None:
        """Return the page or section that has this name now. The folder of a page can be omitted."""
        last_part = [page for page in self.pages if page.name.rpartition("/")[2] == wanted]
        whole = [page for page in self.pages if page.name == wanted]
        if whole + last_part:
            page = (whole + last_part)[0]
            return (place and self._section(page.name, place)) or page
        name, _, place = wanted.rpartition("/")
        return self._section(name, place) if name else None

    def _misspelt(self, word: str) -> str:
        """Return the name that a word, which no page has, was probably meant to be; empty where there is none."""
        if not word.isalpha() or self._index.knows(word):
            return ""
        names = [*self.former_names, *(page.name.rpartition("/")[2] for page in self.pages)]
        return next(iter(get_close_matches(word.lower(), names, n=1, cutoff=0.85)), "")

    def _section(self, page: str, heading: str) -> ManualPage | None:
        """Return the section of a page whose heading, or its link, begins so, with all that stands below it."""
        found = next((each for each in self.pages if page in (each.name, each.name.rpartition("/")[2])), None)
        if found is None:
            return None
        level = 0
        kept = []
        is_code = False
        for line in found.text.splitlines():
            is_code ^= line.lstrip().startswith("```")
            marks, _, title = line.partition(" ")
            if set(marks) == {"#"} and not is_code:
                if level and len(marks) <= level:
                    break
                if not level and len(marks) > 1 and (anchor(title) == heading or title.startswith(heading)):
                    level = len(marks)
            if level:
                kept.append(line if is_code or set(marks) != {"#"} else line[level - 1 :])
        if not kept:
            return None
        return ManualPage(f"{found.name}/{heading}", "\n".join(kept).strip() + "\n", found.title)

    def _by_sign(self, question: str) -> Sequence[Section | ManualPage]:
        """Return what explains a code, an option or another sign of the question, or speaks of it."""
        for sign in [*signs(question), *([question] if _NAME.fullmatch(question) else [])]:
            rows = list(rows_about(sign, self._index.sections))
            if 0 < len({section.name for section, _ in rows}) <= _FEW:
                parts = [f"{row}\n\nSee also: `etcd-dr docs {section.name}`\n" for section, row in rows]
                return [ManualPage(rows[0][0].name, "\n".join([f"# {sign}\n", *parts]), rows[0][0].page_title)]
            speaking = [section for section, _ in rows] or [each for each in self._index.sections if sign in each.text]
            if speaking and (sign == question or rows):
                return list(dict.fromkeys(sorted(speaking, key=lambda each: -each.importance)))
        return []

    @cached_property
    def _index(self) -> Index:
        return Index(
            replace(section, also=self.keywords.get(section.name, ""), importance=_importance(page, section))
            for page in self.pages
            for section in sections(page.name, page.text)
        )

    @cached_property
    def _runbooks(self) -> Mapping[str, str]:
        """The page of each alert, as the list of alerts has it."""
        alerts = next((page.text for page in self.pages if page.name == _ALERTS), "")
        return {row["alert"]: row["page"] for row in _ALERT.finditer(alerts)}

    def _with_addresses(self, text: str, folder: str) -> str:
        def target(link: re.Match[str]) -> str:
            path = posixpath.normpath(posixpath.join("docs", folder, link["path"]))
            page_path = path.removeprefix("docs/")
            location = page_path if page_path in self._files else f"{_REPOSITORY}/{path}"
            return f"{location}{link['place'] or ''}"

        return _LINK.sub(target, text)


def _importance(page: ManualPage, section: Section) -> float:
    """Return how much a section counts: the beginning of a page most, and least what is for
    developers or for looking up."""
    if page.name in _FOLDERS:
        return 0.3
    if section.name == page.name:
        return 1.2
    if page.name.startswith(_FOR_DEVELOPERS):
        return 0.5
    return 0.6 if page.name.startswith("reference/") else 1.0


def _pages_of(package: Path) -> Path:
    """Return where the pages lie: in a wheel beside the modules, in a checkout in docs/."""
    checkout = package.parents[1] / "docs"
    return checkout if checkout.is_dir() and not (package / "manual").is_dir() else package / "manual"


def _name(file: Path) -> str:
    plain = file.with_suffix("")
    return (plain.parent if plain.name == _INDEX else plain).as_posix()
