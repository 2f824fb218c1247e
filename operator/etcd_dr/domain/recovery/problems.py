"""Descriptions of problems, such as the reason why a recovery method is not possible.

Descriptions use the hint format of `etcd_dr.hints`. The first line states the problem and is worded so that it can be
included in an error message. Any further lines explain the problem or give advice.
"""

from __future__ import annotations

from collections.abc import Iterable

from etcd_dr.hints import hint


def problem_summary(description: str) -> str:
    return description.partition("\n")[0]


def problem_advice(description: str) -> str:
    return description.partition("\n")[2]


def combine_problems(descriptions: Iterable[str]) -> str:
    """Merge several problem descriptions into one, with all of their summaries on the first line.

    Empty descriptions and duplicate text are omitted.
    """
    problems = [description for description in descriptions if description]
    summaries = dict.fromkeys(map(problem_summary, problems))
    return hint("; ".join(summaries), *dict.fromkeys(map(problem_advice, problems)))
