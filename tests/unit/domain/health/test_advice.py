"""Shortening the hints of one screen."""

from __future__ import annotations

import pytest

from etcd_dr.domain.health.advice import ShownAdvice, first_step
from etcd_dr.hints import ShellCommand, hint

SAVE = ShellCommand("etcd-dr snapshot save --store /backups")
STOP = ShellCommand("systemctl stop etcd")


@pytest.mark.parametrize(
    ("advice", "expected"),
    [
        pytest.param("Wait.", "Wait.", id="no command"),
        pytest.param(hint("Save:", SAVE, "Keep it.", "Stop:", STOP), hint("Save:", SAVE, "Keep it."), id="remark"),
        pytest.param(hint("Run:", SAVE, STOP, "etcd is stopped."), hint("Run:", SAVE), id="remark on a later command"),
    ],
)
def test_first_step_has_at_most_one_command(advice: str, expected: str) -> None:
    assert first_step(advice) == expected


def test_command_that_was_shown_is_referred_to_by_name() -> None:
    shown = ShownAdvice()
    shown.add(hint("Save:", SAVE))

    assert shown.add(hint("Back up:", SAVE)) == "Back up: `etcd-dr snapshot save` (see above)."


def test_procedure_keeps_a_step_that_was_shown() -> None:
    shown = ShownAdvice()
    shown.add(hint("Save:", SAVE))

    assert shown.add(hint("Save:", SAVE, "Stop:", STOP)) == hint(
        "Run `etcd-dr snapshot save` (see above).", "Stop:", STOP
    )


def test_advice_that_was_shown_is_not_repeated() -> None:
    shown = ShownAdvice()
    advice = hint("Save:", SAVE)

    assert [shown.add(advice), shown.add(advice), shown.add("")] == [advice, "", ""]
