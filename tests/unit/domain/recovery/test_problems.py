"""A problem description has a one-line summary, followed by advice."""

from __future__ import annotations

from etcd_dr.domain.recovery.problems import combine_problems, problem_advice, problem_summary
from etcd_dr.hints import ShellCommand, hint

ADVICE = hint("Check the node:", ShellCommand("etcd-dr doctor"))


def test_summary_contains_no_advice() -> None:
    problem = hint("cp1 is unreachable", ADVICE)

    assert problem_summary(problem) == "cp1 is unreachable"
    assert problem_advice(problem) == ADVICE


def test_combined_problems_keep_every_summary_and_give_shared_advice_once() -> None:
    problems = [hint("cp1 is unreachable", ADVICE), "", hint("cp2 is unreachable", ADVICE), "cp3 is full"]

    assert combine_problems(problems) == hint("cp1 is unreachable; cp2 is unreachable; cp3 is full", ADVICE)


def test_no_problems_combine_to_an_empty_description() -> None:
    assert combine_problems(["", ""]) == ""
