"""Retention of earlier observations in the health monitor."""

from __future__ import annotations

from dataclasses import replace
from datetime import timedelta

from etcd_dr.domain.members.observation import Observation, ProbeResult
from etcd_dr.workflows.health.check_health import add_to_history
from fakes.clock import START_TIME
from fakes.observations import healthy

HEALTHY = healthy()


def observation_at(seconds: float) -> Observation:
    return Observation(START_TIME + timedelta(seconds=seconds), HEALTHY.endpoints)


def test_history_stays_small_and_covers_every_rule_window() -> None:
    history: tuple[Observation, ...] = ()
    for seconds in (*range(0, 15_000, 30), *range(15_000, 15_200)):
        history = add_to_history(history, observation_at(seconds))

    ages = [(history[-1].taken_at - observation.taken_at).total_seconds() for observation in history]
    assert len(history) < 100
    assert ages == sorted(ages, reverse=True)
    assert ages[0] <= 4 * 3600
    assert ages[-2:] == [1, 0]  # Some rules compare with the previous check.
    for window, slack in ((600, 60), (900, 130), (3600, 130), (14_400, 700)):
        assert any(window - slack <= age <= window for age in ages), window


def test_history_drops_future_observations_and_certificates() -> None:
    [kept] = add_to_history(
        (observation_at(1000), observation_at(2000)), replace(observation_at(500), local_certificates=ProbeResult(()))
    )

    assert kept.taken_at == observation_at(500).taken_at
    assert kept.peer_certificates == ()
    assert kept.local_certificates.was_attempted is False
