"""The offline manual, which is bundled in the wheel or read from `docs/` in a source checkout.

A page's name is its path without `docs/` and `.md`, and a section's name is `page/anchor`. `aliases.toml` lists former
names and additional search keywords. Links to pages are rewritten so that `etcd-dr docs` accepts them.
"""

from __future__ import annotations

import posixpath
import re
import tomllib
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from difflib import get_close_matches
from functools import cached_property
from pathlib import Path

import etcd_dr
from etcd_dr.adapters.manual_search import (
    WORD_PATTERN,
    ManualSearchIndex,
    ManualSection,
    anchor,
    extract_identifiers,
    find_table_rows,
    split_sections,
)
from etcd_dr.errors import FileUnreadable, UsageError
from etcd_dr.hints import ShellCommand, hint

_LIST_PAGES = hint("To list all pages, run:", ShellCommand("etcd-dr docs"))
_REPOSITORY = "https://github.com/etcd-dr/etcd-dr/blob/main/"
_INDEX = "README"
_ALERTS = "reference/alerts"
_ALERT = re.compile(r"^\| `(?P<alert>\w+)` \| \[[^\]]*\]\((?P<page>runbooks/[\w-]+)\.md\)", re.MULTILINE)
_LINK = re.compile(r"(?<=\]\()(?!\w+:|#)(?P<path>[^)#\s]+)(?P<place>#[^)\s]*)?(?=\))")
_NAME = re.compile(r"[\w./-]*[/-][\w./#-]*")
_LISTED_PAGE = re.compile(r"^[-|] \[[^\]]+\]\((?P<path>[\w./-]+\.md)\)", re.MULTILINE)
_OUTAGE = "outage"
_FOLDERS = ("getting-started", "how-to", "runbooks", "concepts", "reference", "development")
_ALIASES_FILE = "aliases.toml"
_MAX_RESULTS = 6
_MAX_COMBINED_SECTIONS = 3
_DEVELOPER_PAGES = ("architecture", "development", "decisions", "benchmarks", "stored-format")


@dataclass(frozen=True, slots=True)
class ManualPage:
    """A page or section of the manual. `text` is Markdown that starts with the title as a heading."""

    name: str
    text: str
    page_title: str = ""

    @property
    def title(self) -> str:
        return self.text.partition("\n")[0].lstrip("# ")


class Manual:
    """The documentation pages in a directory, with the top-level pages first."""

    def __init__(self, directory: Path) -> None:
        files = {_page_name(file.relative_to(directory)): file for file in sorted(directory.rglob("*.md"))}
        self._files = {file.relative_to(directory).as_posix() for file in files.values()}
        pages = [
            ManualPage(
                name, self._rewrite_links(file.read_text("utf-8"), file.relative_to(directory).parent.as_posix())
            )
            for name, file in files.items()
        ]
        self.pages: Sequence[ManualPage] = sorted(pages, key=lambda page: "/" in page.name)
        aliases_file = directory / _ALIASES_FILE
        aliases = tomllib.loads(aliases_file.read_text("utf-8")) if aliases_file.is_file() else {}
        self.former_names: Mapping[str, str] = _with_short_names(aliases.get("names", {}))
        self.keywords: Mapping[str, str] = aliases.get("keywords", {})

    @classmethod
    def installed(cls, package: Path = Path(etcd_dr.__file__).parent) -> Manual:
        manual = cls(_manual_directory(package))
        if not manual.pages:
            raise FileUnreadable(
                "the manual is not installed",
                subject=str(_manual_directory(package)),
                next_step="Install etcd-dr from its wheel or container image, or read docs/ in the source repository.",
            )
        return manual

    @staticmethod
    def pitr_script() -> bytes:
        script = _manual_directory(Path(etcd_dr.__file__).parent) / "moment.py"
        try:
            return script.read_bytes()
        except OSError as error:
            raise FileUnreadable(
                "the point-in-time recovery script is not installed",
                subject=str(script),
                next_step="Install etcd-dr from its wheel, archive or container image.",
            ) from error

    def contents(self) -> Iterator[tuple[str, Sequence[ManualPage]]]:
        yield "In an outage", [self.page(_OUTAGE)]
        for folder in _FOLDERS:
            index = self.page(folder)
            groups = {
                section.title: _LISTED_PAGE.findall(section.text) for section in split_sections(folder, index.text)
            }
            groups = {title: paths for title, paths in groups.items() if paths}
            for title, paths in groups.items():
                heading = index.title if len(groups) == 1 else f"{index.title} / {title}"
                yield heading, [self.page(path) for path in paths]

    def find(self, query: str) -> Sequence[ManualPage]:
        """Return the pages or sections of the manual that match `query`, best match first.

        The query is first looked up as a page or section name. If no name matches, the text of the manual is searched.
        Raises UsageError if nothing matches.
        """
        forms = (query, f"{query}s", query.removesuffix("s"))
        page = next(filter(None, map(self._find_by_name, forms)), None) or self._find_by_name(
            self._correct_spelling(query)
        )
        if page is not None:
            return [page]

        heading = anchor(query.removeprefix("etcd-dr "))
        heading_matches = [section for section in self._index.sections if anchor(section.title) == heading]
        results = heading_matches[:1] or self._find_by_identifier(query)
        if not results and not _NAME.fullmatch(query):
            results = self._index.search(query)
        if not results:
            raise UsageError("no page of the manual matches this search", subject=query, next_step=_LIST_PAGES)
        return [
            self.page(result.name) if isinstance(result, ManualSection) else result for result in results[:_MAX_RESULTS]
        ]

    def unmentioned_words(self, query: str) -> list[str]:
        if self._find_by_name(query) is not None:
            return []
        return [word for word in dict.fromkeys(WORD_PATTERN.findall(query.lower())) if not self._index.contains(word)]

    def page(self, name: str) -> ManualPage:
        """Return the page or section with the given name. If `name` is an alert name, return its runbook.

        Raises UsageError if there is no such page.
        """
        page = self._find_by_name(name)
        if page is None:
            raise UsageError("the manual has no page with this name", subject=name, next_step=_LIST_PAGES)
        return page

    def _find_by_name(self, reference: str) -> ManualPage | None:
        path, _, fragment = reference.strip().removeprefix("../").removeprefix("docs/").partition("#")
        name = path.removesuffix(".md").removesuffix(f"/{_INDEX}")
        name = self._runbooks.get(name, name)
        if name.startswith("adr/"):  # old links refer to a separate page for each decision
            name = "adr"
        for former_name in (f"{name}/{fragment}", name):
            if former_name in self.former_names:
                target, _, target_fragment = self.former_names[former_name].partition("#")
                page = self._find_by_current_name(target, target_fragment)
                return None if page is None else replace(page, name=former_name)
        return self._find_by_current_name(name, fragment)

    def _find_by_current_name(self, name: str, fragment: str) -> ManualPage | None:
        exact_matches = [page for page in self.pages if page.name == name]
        matches = exact_matches or [page for page in self.pages if page.name.rpartition("/")[2] == name]
        if matches:
            section = self._section(matches[0].name, fragment) if fragment else None
            return section or matches[0]

        page_name, _, heading = name.rpartition("/")
        return self._section(page_name, heading) if page_name else None

    def _correct_spelling(self, word: str) -> str:
        if not word.isalpha() or self._index.contains(word):
            return ""
        names = [*self.former_names, *(page.name.rpartition("/")[2] for page in self.pages)]
        return next(iter(get_close_matches(word.lower(), names, n=1, cutoff=0.85)), "")

    def _section(self, page_name: str, heading: str) -> ManualPage | None:
        parent = next(
            (candidate for candidate in self.pages if page_name in (candidate.name, candidate.name.rpartition("/")[2])),
            None,
        )
        if parent is None:
            return None
        level = 0
        lines = []
        is_code = False
        for line in parent.text.splitlines():
            is_code ^= line.lstrip().startswith("```")
            marks, _, title = line.partition(" ")
            if set(marks) == {"#"} and not is_code:
                if level and len(marks) <= level:
                    break
                if not level and len(marks) > 1 and (anchor(title) == heading or title.startswith(heading)):
                    level = len(marks)
            if level:
                lines.append(line if is_code or set(marks) != {"#"} else line[level - 1 :])
        if not lines:
            return None
        return ManualPage(f"{parent.name}/{heading}", "\n".join(lines).strip() + "\n", parent.title)

    def _find_by_identifier(self, query: str) -> Sequence[ManualSection | ManualPage]:
        identifiers = extract_identifiers(query)
        if _NAME.fullmatch(query):
            identifiers.append(query)

        for identifier in identifiers:
            rows = list(find_table_rows(identifier, self._index.sections))
            if 0 < len({section.name for section, _ in rows}) <= _MAX_COMBINED_SECTIONS:
                parts = [f"{row}\n\nSee also: `etcd-dr docs {section.name}`\n" for section, row in rows]
                return [ManualPage(rows[0][0].name, "\n".join([f"# {identifier}\n", *parts]), rows[0][0].page_title)]
            matches = [section for section, _ in rows] or [
                candidate for candidate in self._index.sections if identifier in candidate.text
            ]
            if matches and (identifier == query or rows):
                return list(dict.fromkeys(sorted(matches, key=lambda candidate: -candidate.importance)))
        return []

    @cached_property
    def _index(self) -> ManualSearchIndex:
        return ManualSearchIndex(
            replace(section, keywords=self.keywords.get(section.name, ""), importance=_importance(page, section))
            for page in self.pages
            for section in split_sections(page.name, page.text)
        )

    @cached_property
    def _runbooks(self) -> Mapping[str, str]:
        alerts = next((page.text for page in self.pages if page.name == _ALERTS), "")
        return {row["alert"]: row["page"] for row in _ALERT.finditer(alerts)}

    def _rewrite_links(self, text: str, folder: str) -> str:
        def target(link: re.Match[str]) -> str:
            path = posixpath.normpath(posixpath.join("docs", folder, link["path"]))
            page_path = path.removeprefix("docs/")
            location = page_path if page_path in self._files else path
            return f"{location}{link['place'] or ''}"

        # Files outside the manual are shown as paths in the source tree, which need no network and no trusted host.
        return _LINK.sub(target, text).replace(f"]({_REPOSITORY}", "](")


def _with_short_names(former_names: Mapping[str, str]) -> Mapping[str, str]:
    """Add each name without its folder, because the folder is optional in the names of current pages too."""
    short_names = {}
    for name, target in former_names.items():
        folder, _, short_name = name.partition("/")
        if folder in _FOLDERS:
            short_names[short_name] = target
    return {**short_names, **former_names}


def _importance(page: ManualPage, section: ManualSection) -> float:
    if page.name in _FOLDERS:
        return 0.3
    if section.name == page.name:
        return 1.2
    if page.name.startswith(_DEVELOPER_PAGES):
        return 0.5
    return 0.6 if page.name.startswith("reference/") else 1.0


def _manual_directory(package: Path) -> Path:
    checkout = package.parents[1] / "docs"
    return checkout if checkout.is_dir() and not (package / "manual").is_dir() else package / "manual"


def _page_name(file: Path) -> str:
    plain = file.with_suffix("")
    return (plain.parent if plain.name == _INDEX else plain).as_posix()
