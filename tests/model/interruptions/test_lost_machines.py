"""If machines are lost at any step, the printed commands reach a serving cluster in at most three commands.

`losses.py` has the cases and the checks. The `model` suite plays a sample for each plan. To play all cases whose IDs
match a regular expression instead, set a variable:

    ETCD_DR_TEST_INTERRUPTIONS='systemd/rollback/.*undoing.*/cp3/' pytest tests/model/interruptions -k any_step
"""

from __future__ import annotations

import os
import random
import re
from collections.abc import Iterable
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from model.interruptions.losses import Loss, find_dead_ends, possible_losses
from model.interruptions.sampling import SEED
from model.interruptions.situations import ALL_SITUATIONS

pytestmark = pytest.mark.usefixtures("cached_yaml")

_PATTERN = os.environ.get("ETCD_DR_TEST_INTERRUPTIONS")
_SAMPLE_SIZE = 12
_PLANS = [
    (platform, name)
    for name, situation in ALL_SITUATIONS.items()
    for platform in situation.platforms
    if name != "rebuild"  # It has only one machine.
]
_QUICK_LOSSES = {
    "during the stop": ("systemd", "rollback", "before .*stop-etcd-cp3/cp3/continue"),
    "during the start": ("static-pod", "rollback", "after .*start-etcd-cp3/cp3/abort"),
    "during an abort": ("local", "rollback", "before undoing .*place-data-cp2/cp2/continue"),
    "a majority": ("pods", "rollback", "before .*take-snapshot/cp2\\+cp3/abort"),
    "a healthy member": ("systemd", "replace", "before .*add-learner-cp3/cp1/resume"),
    "on Talos": ("talos", "rollback", "before .*wipe.*/cp3/continue"),
}


def assert_no_dead_end(losses: Iterable[Loss]) -> None:
    failures = []
    for loss in losses:
        with TemporaryDirectory() as directory:
            try:
                violations = find_dead_ends(loss, Path(directory))
            except Exception as error:
                error.add_note(f"in the case {loss}")
                raise
        failures += [f"{loss}: {rule}: {detail}" for rule, detail in violations]
    assert not failures, "\n".join(failures)


@pytest.mark.parametrize(("platform", "situation", "pattern"), _QUICK_LOSSES.values(), ids=_QUICK_LOSSES)
def test_printed_commands_lead_on(platform: str, situation: str, pattern: str) -> None:
    *_, loss = (loss for loss in possible_losses(platform, situation) if re.search(pattern, str(loss)))

    assert_no_dead_end([loss])


@pytest.mark.suite("model")
@pytest.mark.timeout(0 if _PATTERN else 300)
@pytest.mark.parametrize(("platform", "situation"), _PLANS)
def test_loss_at_any_step(platform: str, situation: str) -> None:
    losses = list(possible_losses(platform, situation))
    if _PATTERN:
        losses = [loss for loss in losses if re.search(_PATTERN, str(loss))]
    else:
        losses = random.Random(f"{SEED} {platform} {situation}").sample(losses, min(_SAMPLE_SIZE, len(losses)))

    assert_no_dead_end(losses)
