"""Helpers for tests that adjust the planner's input after the assessment."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from builders.planning import PlanningHarness
from etcd_dr.domain.members.observation import ProbeResult
from etcd_dr.domain.recovery.candidate import DEFAULT_OPTIONS, Candidate, PlanOptions, RecoveryMethod
from etcd_dr.domain.recovery.plan import Plan, PlanOrigin
from etcd_dr.domain.recovery.planning.planner import build_plan, propose_candidates
from etcd_dr.domain.recovery.planning.situation import RecoverySituation
from fakes.catalog import catalog_of, with_manifest
from fakes.clock import START_TIME

ORIGIN = PlanOrigin("recovery-1", "etcd-dr-token", START_TIME, "me@here", "0")


def observe_situation(planning: PlanningHarness, options: PlanOptions = DEFAULT_OPTIONS) -> RecoverySituation:
    observed = planning.observe()
    return RecoverySituation(observed.assessment, observed.catalog, options)


def with_assessment(situation: RecoverySituation, **changes: Any) -> RecoverySituation:
    return replace(situation, assessment=replace(situation.assessment, **changes))


def with_member(situation: RecoverySituation, name: str, **changes: Any) -> RecoverySituation:
    members = (replace(member, **changes) if member.name == name else member for member in situation.assessment.members)
    return with_assessment(situation, members=tuple(members))


def with_newest_manifest(situation: RecoverySituation, **changes: object) -> RecoverySituation:
    *older, newest = situation.snapshots
    return replace(situation, catalog=ProbeResult(catalog_of(*older, with_manifest(newest, **changes))))


def best_candidate(situation: RecoverySituation, method: RecoveryMethod) -> Candidate:
    return next(candidate for candidate in propose_candidates(situation) if candidate.method is method)


def plan_method(situation: RecoverySituation, method: RecoveryMethod) -> Plan:
    return build_plan(situation, best_candidate(situation, method), origin=ORIGIN)
