"""Splits the manual's pages into sections and searches them."""

from __future__ import annotations

import math
import re
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from difflib import get_close_matches
from functools import cache

_HEADING = re.compile(r"^(?P<marks>#{1,4}) (?P<title>.+)$")
WORD_PATTERN = re.compile(r"[a-z0-9]*[a-z][a-z0-9]*")
_IDENTIFIER = re.compile(r"--?[a-z][\w-]*|\w*[a-z]\w*(?:[._/]\w+)+|\w*_\w+|(?:[A-Z]+[a-z]+){2,}[A-Z]*[a-z]*")
_SUFFIX = re.compile(r"(?<=\w{4})(?:ations?|ments?|ings?|ions?|ies|ers?|ed|es|s|e|y)$|(?<=\w{3})s$")
_STOP_WORDS = frozenset(
    WORD_PATTERN.findall("""
        about after all am an and any are as at be been before but by can cannot could did do does doing etcd dr error
        for from get got had has have help how if in into is it its just like me my need next no not of on or our out
        please should so some such that the their them then there these they this to too up us use using want was we
        what when where which who why will with without would you your
    """)
)
_HEADING_WEIGHT = 6.0
_PAGE_WEIGHT = 2.5
_MIN_SCORE = 1.0
_MIN_KNOWN_WORD_RATIO = 0.45
_CLEAR_LEAD_FACTOR = 1.3
"""If the best search result scores this many times higher than the second best, only the best is shown."""
_CUTOFF_FACTOR = 2.5
"""A search result is not shown if the best result scores this many times higher."""


@dataclass(frozen=True, slots=True)
class ManualSection:
    """A Markdown heading and its text up to the next heading. `name` has the form `page` or `page/anchor`."""

    name: str
    title: str
    page_title: str
    text: str
    keywords: str = ""
    """Additional search keywords from `aliases.toml`."""
    importance: float = 1.0
    """A multiplier for the section's search score.

    It is less than 1 for index, reference and developer pages, because they match many words but are rarely relevant.
    """


def split_sections(name: str, text: str) -> Iterator[ManualSection]:
    parts: list[tuple[str, list[str]]] = []
    is_code = False
    for line in text.splitlines():
        is_code ^= line.lstrip().startswith("```")
        heading = None if is_code else _HEADING.match(line)
        if heading:
            parts.append((heading["title"], []))
        elif parts:
            parts[-1][1].append(line)
    for number, (title, lines) in enumerate(parts):
        yield ManualSection(f"{name}/{anchor(title)}" if number else name, title, parts[0][0], "\n".join(lines).strip())


def anchor(title: str) -> str:
    """Return the URL fragment that GitHub generates for a heading."""
    return re.sub(r"[^\w -]", "", title.lower()).replace(" ", "-")


def find_table_rows(identifier: str, candidates: Iterable[ManualSection]) -> Iterator[tuple[ManualSection, str]]:
    row = re.compile(rf"^\|[^|]*`{re.escape(identifier)}(?![\w.-])[^|]*\|.*$", re.MULTILINE)
    for section in candidates:
        for match in row.finditer(section.text):
            headers = re.findall(r"^\|.*\n\|[ |:-]+\n", section.text[: match.start()], re.MULTILINE)
            yield section, f"{headers[-1] if headers else ''}{match.group()}"


def extract_identifiers(query: str) -> list[str]:
    return [identifier.strip("`'\"") for identifier in _IDENTIFIER.findall(query)]


class ManualSearchIndex:
    """A full-text index that favors headings, keywords and rare words, and tolerates misspellings."""

    def __init__(self, entries: Iterable[ManualSection]) -> None:
        self.sections: Sequence[ManualSection] = list(entries)
        self._weights: dict[str, dict[int, float]] = {}
        """The weight of each word, keyed by stem and then by section index."""
        for number, section in enumerate(self.sections):
            for word, weight in _word_weights(section):
                self._weights.setdefault(word, {})[number] = weight

    def contains(self, word: str) -> bool:
        return all(stem in self._weights for stem in _stems(word))

    def search(self, query: str) -> list[ManualSection]:
        """Return the sections that match `query`, best match first.

        If one section scores much higher than all others, only that section is returned.
        """
        ranked = self._rank(query)
        best_score = ranked[0][0] if ranked else 0
        contenders = [section for score, section in ranked if score * _CLEAR_LEAD_FACTOR > best_score]
        return (
            contenders
            if len(contenders) == 1
            else [section for score, section in ranked if score * _CUTOFF_FACTOR > best_score]
        )

    def _rank(self, query: str) -> list[tuple[float, ManualSection]]:
        stems = [self._closest_word(word) for word in dict.fromkeys(_stems(query))]
        rarities = {stem: math.log(1 + len(self.sections) / len(self._weights[stem])) for stem in stems if stem}
        if len(rarities) < len(stems) * _MIN_KNOWN_WORD_RATIO:
            return []

        weights: dict[int, float] = {}
        matched_rarity: dict[int, float] = {}
        for stem, rarity in rarities.items():
            for number, weight in self._weights[stem].items():
                weights[number] = weights.get(number, 0.0) + rarity * weight
                matched_rarity[number] = matched_rarity.get(number, 0.0) + rarity

        total_rarity = sum(rarities.values())
        results = []
        for number, weight in weights.items():
            section = self.sections[number]
            score = weight * (matched_rarity[number] / total_rarity) ** 2 * section.importance
            if score > _MIN_SCORE:
                results.append((score, section))
        return sorted(results, key=lambda result: -result[0])

    def _closest_word(self, word: str) -> str:
        if word in self._weights:
            return word
        return next(iter(get_close_matches(word, self._weights, n=1, cutoff=0.8)), "")


def _word_weights(section: ManualSection) -> Iterator[tuple[str, float]]:
    body_counts = Counter(_stems(section.text))
    heading = set(_stems(section.title))
    boosts = dict.fromkeys(_stems(f"{section.name} {section.page_title}"), _PAGE_WEIGHT)
    boosts |= dict.fromkeys(heading, _HEADING_WEIGHT * (1 + 1 / (len(heading) or 1)) / 2)
    boosts |= dict.fromkeys(_stems(section.keywords), _HEADING_WEIGHT)
    for word in body_counts.keys() | boosts.keys():
        yield word, boosts.get(word, 0) + body_counts[word] / (body_counts[word] + 2)


def _stems(text: str) -> list[str]:
    return [stem for stem in map(_stem, WORD_PATTERN.findall(text.lower())) if stem]


@cache
def _stem(word: str) -> str:
    return "" if len(word) == 1 or word in _STOP_WORDS else _SUFFIX.sub("", word)
