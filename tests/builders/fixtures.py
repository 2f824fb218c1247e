"""Fixtures that provide the builders with their default settings."""

from __future__ import annotations

from pathlib import Path

import pytest

from builders.environment import FakeEnvironment
from builders.object_restore import ObjectRestoreHarness
from builders.operator import OperatorHarness
from builders.planning import PlanningHarness
from builders.recovery import RecoveryHarness


@pytest.fixture
def env(tmp_path: Path) -> FakeEnvironment:
    return FakeEnvironment(tmp_path)


@pytest.fixture
def operator(tmp_path: Path) -> OperatorHarness:
    return OperatorHarness(tmp_path)


@pytest.fixture
def planning() -> PlanningHarness:
    return PlanningHarness()


@pytest.fixture
def recovery(tmp_path: Path) -> RecoveryHarness:
    return RecoveryHarness(tmp_path)


@pytest.fixture
def object_restore() -> ObjectRestoreHarness:
    return ObjectRestoreHarness()
