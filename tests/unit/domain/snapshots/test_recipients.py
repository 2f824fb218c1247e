"""The recipients of the data that a restore saves if the user has configured none."""

from __future__ import annotations

from dataclasses import replace

import pytest

from builders.recovery import make_empty_plan
from etcd_dr.domain.recovery.planning.operator_keys import with_operator_key_tasks
from etcd_dr.domain.recovery.steps import ProtectWorkloads
from etcd_dr.domain.signatures import SignatureCheck, SignatureStatus
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.manifest import StageFacts
from etcd_dr.domain.snapshots.recipients import RecipientChoice, choose_recipients
from etcd_dr.hints import hint_commands
from fakes.catalog import snapshot

SIGNATURES = {
    "unchecked": SignatureCheck(SignatureStatus.NOT_CHECKED),
    "signed": SignatureCheck(SignatureStatus.SIGNED, "owner", "first key"),
    "attested": SignatureCheck(SignatureStatus.SIGNED, "owner", "first key", is_attested=True),
    "untrusted": SignatureCheck(SignatureStatus.UNTRUSTED, "SHA256:second", "second key"),
}


def catalog_of(*descriptions: str) -> Catalog:
    """Return hourly snapshots. Each description has a kind of signature, followed by the recipients."""
    snapshots = []
    for hour, description in enumerate(descriptions):
        signature, *recipients = description.split()
        stages = (StageFacts(name="age", parameters={"recipients": tuple(recipients)}),) if recipients else ()
        snapshots.append(replace(snapshot(f"2026-08-20 {hour:02}:00", stages=stages), signature=SIGNATURES[signature]))
    return Catalog(
        "prod",
        tuple(stored for stored in snapshots if stored.signature.is_acceptable),
        unsigned=tuple(stored for stored in snapshots if not stored.signature.is_acceptable),
    )


def choose(descriptions: list[str], own_keys: list[str]) -> RecipientChoice:
    return choose_recipients(catalog_of(*descriptions), own_keys, requires_encryption=bool(own_keys))


@pytest.mark.parametrize(
    ("snapshots", "own_keys", "expected"),
    [
        pytest.param(["signed mine second"], ["mine"], ("mine", "second"), id="second recipient"),
        pytest.param(["signed mine"], [], ("mine",), id="signer without an identity"),
        pytest.param(["signed old", "signed new"], ["old"], ("new",), id="rotation with the same signer"),
        pytest.param(["unchecked old", "unchecked new"], ["old", "new"], ("new",), id="rotation with both keys"),
        pytest.param(["signed old second", "untrusted new second"], ["old", "new"], ("new", "second"), id="known keys"),
        pytest.param(["signed mine", "untrusted forged mine"], ["mine"], ("mine",), id="added reader"),
        pytest.param(["signed mine", "untrusted"], ["mine"], ("mine",), id="forged unencrypted snapshot"),
        pytest.param(["unchecked"], ["mine"], ("mine",), id="unencrypted store"),
        pytest.param([], ["mine"], ("mine",), id="empty store"),
    ],
)
def test_chooses_without_asking(snapshots: list[str], own_keys: list[str], expected: tuple[str, ...]) -> None:
    assert choose(snapshots, own_keys) == RecipientChoice(expected)


@pytest.mark.parametrize(
    ("snapshots", "own_keys", "options", "certain"),
    [
        pytest.param(["unchecked old", "unchecked new"], ["old"], [("new",), ("old",)], (), id="retired key"),
        pytest.param(["signed old", "untrusted new"], ["old"], [("new",), ("old",)], (), id="retired signer"),
        pytest.param(["unchecked mine x"], ["mine"], [("mine", "x"), ("mine",)], ("mine",), id="second recipient"),
        pytest.param(["unchecked x"], [], [("x",)], (), id="no identity"),
        pytest.param(["signed lost"], ["new"], [("lost",), ("new",)], (), id="key that the store has never seen"),
        pytest.param(["unchecked x", "unchecked"], [], [("x",), ()], (), id="encryption seems to be turned off"),
    ],
)
def test_asks_if_there_are_two_explanations(
    snapshots: list[str], own_keys: list[str], options: list[tuple[str, ...]], certain: tuple[str, ...]
) -> None:
    choice = choose(snapshots, own_keys)

    assert [option.recipients for option in choice.options] == options
    assert choice.recipients == certain
    assert not choice.is_unencrypted


@pytest.mark.parametrize("snapshots", [["unchecked"], ["signed old", "signed"]])
def test_data_is_unencrypted_like_the_store(snapshots: list[str]) -> None:
    assert choose(snapshots, []).is_unencrypted


def test_a_source_outside_the_store_confirms_a_second_recipient() -> None:
    catalog = catalog_of("unchecked mine second")

    choice = choose_recipients(catalog, ["mine"], requires_encryption=True, is_confirmed=lambda key: key == "second")

    assert choice == RecipientChoice(("mine", "second"))


def test_error_has_a_quoted_command_for_each_option() -> None:
    error = choose(["unchecked $(id) mine"], ["mine"]).error("etcd-dr restore --yes")

    assert list(hint_commands(error.next_step)) == [
        "etcd-dr restore --yes --recipient '$(id)' --recipient mine",
        "etcd-dr restore --yes --recipient mine",
    ]


@pytest.mark.parametrize(
    ("snapshots", "programs"),
    [
        pytest.param(["signed mine", "signed mine"], [], id="same keys"),
        pytest.param(["unchecked old", "unchecked new"], ["helm"], id="rotated recipient"),
        pytest.param(["signed old", "untrusted new"], ["helm", "etcd-dr"], id="rotated signing key"),
        pytest.param(["attested mine", "signed mine"], ["etcd-dr"], id="signing started later"),
    ],
)
def test_plan_has_a_task_if_the_restore_reverts_the_keys_of_the_operator(
    snapshots: list[str], programs: list[str]
) -> None:
    catalog = catalog_of(*snapshots)
    plan = make_empty_plan()
    step = ProtectWorkloads(id="protect-workloads", phase=1, members=(), control_plane=(), is_exact=False)
    plan = plan.replace(steps=(step,), facts=plan.facts.replace(snapshot_id=str(catalog.snapshots[0].id)))

    tasks = with_operator_key_tasks(plan, catalog).afterwards

    assert [command.split()[0] for task in tasks for command in hint_commands(task)] == programs
