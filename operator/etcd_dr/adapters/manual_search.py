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
_SIGN = re.compile(r"--?[a-z][\w-]*|\w*[a-z]\w*(?:[._/]\w+)+|\w*_\w+|(?:[A-Z]+[a-z]+){2,}[A-Z]*[a-z]*")
_ENDING = re.compile(r"(?<=\w{4})(?:ations?|ments?|ings?|ions?|ies|ers?|ed|es|s|e|y)$|(?<=\w{3})s$")
_NOT_ASKED = frozenset(
    WORD_PATTERN.findall("""
        about after all am an and any are as at be been before but by can cannot could did do does doing etcd dr error
        for from get got had has have help how if in into is it its just like me my need next no not of on or our out
        please should so some such that the their them then there these they this to too up us use using want was we
        what when where which who why will with without would you your
    """)
)
"""Common words that the search ignores."""
_HEADING_WEIGHT = 6.0
_PAGE_WEIGHT = 2.5
_LEAST_WEIGHT = 1.0
_LEAST_SHARE = 0.45
_CLEARLY = 1.3
"""The best result is shown alone if its score exceeds the next score by this factor."""
_AT_ALL = 2.5
"""A result is omitted if the best score exceeds its score by this factor."""


@dataclass(frozen=True, slots=True)
class Section:
    """A Markdown heading and its text up to the next heading. `name` has the form `page` or `page/anchor`."""

    name: str
    title: str
    page_title: str
    text: str
    also: str = ""
    """Additional search keywords from `aliases.toml`."""
    importance: float = 1.0
    """A multiplier for the search score. It is below 1 for listings, which match many words but are rarely relevant."""


def sections(name: str, text: str) -> Iterator[Section]:
    """Yield the sections of a page in order. The first section has the name of the page."""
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
        yield Section(f"{name}/{anchor(title)}" if number else name, title, parts[0][0], "\n".join(lines).strip())


def anchor(title: str) -> str:
    """Return the URL fragment that GitHub generates for a heading."""
    return re.sub(r"[^\w -]", "", title.lower()).replace(" ", "-")


def rows_about(identifier: str, candidates: Iterable[Section]) -> Iterator[tuple[Section, str]]:
    """Yield (section, Markdown) for each table row that starts with the identifier, including the table header."""
    row = re.compile(rf"^\|[^|]*`{re.escape(identifier)}(?![\w.-])[^|]*\|.*$", re.MULTILINE)
    for section in candidates:
        for match in row.finditer(section.text):
            headers = re.findall(r"^\|.*\n\|[ |:-]+\n", section.text[: match.start()], re.MULTILINE)
            yield section, f"{headers[-1] if headers else ''}{match.group()}"


def signs(query: str) -> list[str]:
    """Extract the error codes, flags and other identifiers that must be matched literally from a search query."""
    return [identifier.strip("`'\"") for identifier in _SIGN.findall(query)]


class Index:
    """A full-text index of the manual's sections.

    Words in headings and keywords weigh the most, followed by the page's name and title, and then the body text. Rare
    words weigh more than common words. Words are stemmed, and an unknown word is replaced by its closest match.
    """

    def __init__(self, found: Iterable[Section]) -> None:
        self.sections: Sequence[Section] = list(found)
        self._weights: dict[str, dict[int, float]] = {}
        """The weight of each word, keyed by stem and then by section index."""
        for number, section in enumerate(self.sections):
            for word, weight in _weights(section):
                self._weights.setdefault(word, {})[number] = weight

    def knows(self, word: str) -> bool:
        """Return whether any section contains the word."""
        return all(stem in self._weights for stem in _words(word))

    def best(self, question: str) -> list[Section]:
        """Return the matching sections, best first.

        If one section is clearly the best match, return only that section.
        """
        ranked = self._ranked(question)
        best_score = ranked[0][0] if ranked else 0
        contenders = [section for score, section in ranked if score * _CLEARLY > best_score]
        return (
            contenders
            if len(contenders) == 1
            else [section for score, section in ranked if score * _AT_ALL > best_score]
        )

    def _ranked(self, query: str) -> list[tuple[float, Section]]:
        stems = [self._known(word) for word in dict.fromkeys(_words(query))]
        rarities = {stem: math.log(1 + len(self.sections) / len(self._weights[stem])) for stem in stems if stem}
        if len(rarities) < len(stems) * _LEAST_SHARE:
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
            if score > _LEAST_WEIGHT:
                results.append((score, section))
        return sorted(results, key=lambda result: -result[0])

    def _known(self, word: str) -> str:
        """Return the indexed word that is most similar to `word`, or an empty string if there is no close match."""
        if word in self._weights:
            return word
        return next(iter(get_close_matches(word, self._weights, n=1, cutoff=0.8)), "")


def _weights(section: Section) -> Iterator[tuple[str, float]]:
    """Yield each word of a section with its search weight. Words weigh more in short headings than in long headings."""
    body_counts = Counter(_words(section.text))
    heading = set(_words(section.title))
    boosts = dict.fromkeys(_words(f"{section.name} {section.page_title}"), _PAGE_WEIGHT)
    boosts |= dict.fromkeys(heading, _HEADING_WEIGHT * (1 + 1 / (len(heading) or 1)) / 2)
    boosts |= dict.fromkeys(_words(section.also), _HEADING_WEIGHT)
    for word in body_counts.keys() | boosts.keys():
        yield word, boosts.get(word, 0) + body_counts[word] / (body_counts[word] + 2)


def _words(text: str) -> list[str]:
    return [stem for stem in map(_stem, WORD_PATTERN.findall(text.lower())) if stem]


@cache
def _stem(word: str) -> str:
    """Strip the suffix from a word. Return an empty string for a stop word or a single letter."""
    return "" if len(word) == 1 or word in _NOT_ASKED else _ENDING.sub("", word)
