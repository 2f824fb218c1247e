"""Descriptions of problems, such as the reason why a recovery method is not possible.

A description is a hint (`etcd_dr.hints`). Its first line states the problem in the style of an error message, so it can
be used in one. Any further lines explain the problem or give advice.
"""

from __future__ import annotations

from collections.abc import Iterable

from etcd_dr.hints import hint


def problem_summary(description: str) -> str:
    return description.partition("\n")[0]


def problem_advice(description: str) -> str:
    return description.partition("\n")[2]


def combine_problems(descriptions: Iterable[str]) -> str:
    """Return one description with all summaries in its first line. Empty and repeated parts are omitted."""
    problems = [description for description in descriptions if description]
    summaries = dict.fromkeys(map(problem_summary, problems))
    return hint("; ".join(summaries), *dict.fromkeys(map(problem_advice, problems)))
