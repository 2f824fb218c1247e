"""How much of the past is kept."""

from __future__ import annotations

from dataclasses import replace
from datetime import timedelta

from etcd_dr.domain.members.observation import Observation, ProbeResult
from etcd_dr.workflows.health.check_health import add_to_history
from fakes.clock import MORNING
from fakes.observations import healthy

BARE = healthy()


def at(seconds: float) -> Observation:
    return Observation(MORNING + timedelta(seconds=seconds), BARE.endpoints)


def test_history_stays_small_and_has_a_round_near_the_far_end_of_every_window() -> None:
    history: tuple[Observation, ...] = ()
    for seconds in (*range(0, 15_000, 30), *range(15_000, 15_200)):
        history = add_to_history(history, at(seconds))

    ages = [(history[-1].taken_at - each.taken_at).total_seconds() for each in history]
    assert len(history) < 100
    assert ages == sorted(ages, reverse=True)
    assert ages[0] <= 4 * 3600
    assert ages[-2:] == [1, 0]  # rules that need a second look compare with the round before
    for window, slack in ((600, 60), (900, 130), (3600, 130), (14_400, 700)):
        assert any(window - slack <= age <= window for age in ages), window


def test_future_is_forgotten_when_the_clock_is_set_back_and_certificates_are_not_kept() -> None:
    [kept] = add_to_history((at(1000), at(2000)), replace(at(500), local_certificates=ProbeResult(())))

    assert (kept.taken_at, kept.peer_certificates, kept.local_certificates.was_attempted) == (
        at(500).taken_at,
        (),
        False,
    )
