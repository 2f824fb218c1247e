"""Problem descriptions, such as why a recovery method is unavailable.

Descriptions use the `etcd_dr.hints` format. The first line is a summary suitable for an error message. Any further
lines give details or advice.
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
