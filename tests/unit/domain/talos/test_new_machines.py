"""Plans that replace lost Talos machines. The old members cp1, cp2 and cp3 had the addresses 10.0.0.1 to 10.0.0.3."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

import pytest

from builders.planning_result import assert_step_order
from etcd_dr.domain.cluster import Member
from etcd_dr.domain.members.observation import Observation, ProbeResult
from etcd_dr.domain.platforms import TALOS
from etcd_dr.domain.recovery.assessment import (
    Assessment,
    AssessmentInput,
    MemberVerdict,
    NodeInspection,
    QuorumStatus,
    UserDeclaration,
)
from etcd_dr.domain.recovery.candidate import RecoveryMethod
from etcd_dr.domain.recovery.inspection.assessor import assess
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.talos.backups import TalosBackupRules
from etcd_dr.domain.talos.machine_config import MachineConfig, StoredConfig
from etcd_dr.domain.talos.maintenance import MaintenanceMachine
from etcd_dr.domain.talos.new_machines import plan_moves
from etcd_dr.domain.talos.reports import report_from_maintenance
from etcd_dr.domain.talos.steps import (
    TalosApplyConfig,
    TalosAwaitMembers,
    TalosCheckConfig,
    TalosCompareConfigs,
    TalosPreflight,
)
from etcd_dr.workflows.snapshots.commit import topology_of
from fakes.catalog import catalog_of
from fakes.clock import START_TIME
from unit.domain.talos.talos_nodes import (
    CATALOG,
    UNREACHABLE_NODE,
    candidate_for,
    failed_node,
    node,
    plan_for,
    step_kinds,
    with_member,
)

LOST = UserDeclaration.LOST


def stored(number: int, **settings: Any) -> StoredConfig:
    defaults = {"machine_type": "controlplane", "hostname": f"cp{number}", "install_disk": "/dev/sda"}
    return StoredConfig("S", f"10.0.0.{number}", "sha256:0", MachineConfig(**defaults | settings))


CONFIGS = (stored(1), stored(2), stored(3))


def blank(
    address: str, name: str = "", *, configs: Sequence[StoredConfig] = CONFIGS, is_new: bool = True, **facts: Any
) -> NodeInspection:
    machine = MaintenanceMachine(
        host=address,
        fingerprint=f"fingerprint of {address}",
        address_specs={address: {"address": f"{address}/24", "scope": "global"}},
        disks={"sda": {}},
        stored_configs=tuple(configs),
        **facts,
    )
    report = ProbeResult(report_from_maintenance(address, machine))
    return NodeInspection(address, f"talos {address}", report, is_new=is_new, given_name=name)


def assess_with(
    *inspections: NodeInspection,
    statements: Mapping[str, UserDeclaration] | None = None,
    size: int = 3,
    etcd_network: str = "10.0.0",
) -> Assessment:
    numbers = range(1, size + 1)
    members = (
        Member(
            0xA0 + n,
            f"cp{n}",
            (f"https://{etcd_network}.{n}:2380",),
            (f"https://{etcd_network}.{n}:2379",),
            is_learner=False,
        )
        for n in numbers
    )
    endpoints = {0xA0 + n: f"talos://10.0.0.{n}:50000" for n in numbers}
    topology = TalosBackupRules().describe_topology(topology_of(members), endpoints)
    [snapshot] = CATALOG.snapshots
    catalog = ProbeResult(catalog_of(snapshot.with_records(manifest=snapshot.manifest.replace(topology=topology))))
    no_responses = Observation(START_TIME, ())
    return assess(
        AssessmentInput("prod", TALOS, START_TIME, no_responses, inspections, catalog, declarations=statements or {})
    )


def with_quorum(assessment: Assessment) -> Assessment:
    for member in assessment.members:
        if member.has_data:
            assessment = with_member(assessment, member.name, verdict=MemberVerdict.HEALTHY, is_live=True)
    return replace(assessment, quorum=QuorumStatus.HELD)


def applied_hosts(plan: Plan) -> dict[str, str]:
    """Map each new machine to the old node whose configuration it receives."""
    return {step.node: step.file.partition("/")[0] for step in plan.steps if isinstance(step, TalosApplyConfig)}


def restore_obstacle(*inspections: NodeInspection, **options: Any) -> str:
    return candidate_for(assess_with(*inspections, **options), RecoveryMethod.RESTORE).obstacle


def test_machines_are_paired_by_name_then_by_address_then_in_order() -> None:
    assessment = assess_with(blank("10.1.0.1"), blank("10.0.0.1"), blank("10.1.0.2", "cp2"), statements={"cp3": LOST})

    plan = plan_for(assessment)

    assert plan.new_machines == {"10.1.0.1": "cp3", "10.0.0.1": "cp1", "10.1.0.2": "cp2"}
    assert applied_hosts(plan) == {"10.1.0.1": "10.0.0.3", "10.0.0.1": "10.0.0.1", "10.1.0.2": "10.0.0.2"}


def test_members_are_matched_to_their_nodes_if_etcd_has_its_own_network() -> None:
    configs = [stored(n, hostname="") for n in (1, 2, 3)]
    lost = [NodeInspection(f"10.0.0.{n}", "talos", UNREACHABLE_NODE.node_state) for n in (1, 2, 3)]
    new = [blank(f"10.1.0.{n}", f"cp{n}", configs=configs) for n in (1, 2, 3)]

    plan = plan_for(assess_with(*lost, *new, etcd_network="192.168.0"))

    assert applied_hosts(plan) == {f"10.1.0.{n}": f"10.0.0.{n}" for n in (1, 2, 3)}


def test_static_address_of_an_unreachable_member_requires_a_declaration() -> None:
    new = blank("10.0.0.99", configs=[stored(3, addresses=frozenset({"10.0.0.3"}))])

    assert plan_moves(assess_with(node(1), node(2), new)) == {}
    assert plan_moves(assess_with(node(1), node(2), new, statements={"cp3": LOST})) == {"10.0.0.99": "10.0.0.3"}


def test_unnamed_machine_takes_the_configuration_that_fits() -> None:
    configs = (stored(1, addresses=frozenset({"10.0.0.1"})), stored(2), stored(3))
    assessment = assess_with(node(3), blank("10.1.0.1", configs=configs), statements={"cp1": LOST, "cp2": LOST})

    assert applied_hosts(plan_for(assessment)) == {"10.1.0.1": "10.0.0.2"}


def test_unnamed_machine_does_not_declare_a_member_lost() -> None:
    assert "--assume-lost cp3" in restore_obstacle(node(1), node(2), blank("10.1.0.3"))


def test_generic_configuration_of_another_node_is_used_and_the_old_node_must_be_deleted() -> None:
    plan = plan_for(assess_with(node(1), node(2), blank("10.1.0.3", "cp3", configs=[stored(1, hostname="")])))

    assert applied_hosts(plan) == {"10.1.0.3": "10.0.0.1"}
    assert any("kubectl delete node cp3" in task for task in plan.afterwards)


def test_node_object_is_kept_if_the_new_machine_has_its_name() -> None:
    plan = plan_for(assess_with(node(1), node(2), blank("10.1.0.3", "cp3")))

    assert not any("delete node" in task for task in plan.afterwards)


def test_machines_are_checked_before_any_change_and_installed_before_the_survivor_is_wiped() -> None:
    plan = plan_for(assess_with(failed_node(1), blank("10.0.0.2"), blank("10.1.0.3", "cp3")), RecoveryMethod.REBUILD)

    assert list(dict.fromkeys(step_kinds(plan)))[:9] == [
        "talos-preflight",
        "talos-check-config",
        "fetch-survivor",
        "talos-compare-configs",
        "protect-workloads",
        "build-data",
        "talos-apply-config",
        "talos-copy-data",
        "talos-wipe",
    ]


def test_all_lost_members_are_removed_before_a_machine_is_configured() -> None:
    """etcd rejects a new member while a voter is disconnected."""
    configs = [stored(4), stored(5)]
    machines = (blank("10.0.0.4", configs=configs), blank("10.1.0.5", "cp5", configs=configs))

    plan = plan_for(with_quorum(assess_with(*map(failed_node, (1, 2, 3)), *machines, size=5)))

    changes = [kind for kind in step_kinds(plan) if kind in ("talos-remove-member", "talos-apply-config", "talos-wipe")]
    assert changes == ["talos-remove-member"] * 2 + ["talos-apply-config"] * 2


@pytest.mark.parametrize(
    ("machine", "cause"),
    [
        (blank("10.1.0.3", "cp3", configs=[]), "no machine configuration of this cluster"),
        (blank("10.1.0.3", "cp3", configs=[stored(1)]), "static host name or address of another node"),
        (blank("10.1.0.3", "cp3", configs=[stored(3, hostname="cp1")]), "host name cp1 also belongs to 10.0.0.1"),
        (blank("10.1.0.3", "cp1"), "the node of cp1 still responds"),
        (
            blank("10.0.0.3", configs=[stored(3, addresses=frozenset({"10.0.0.3", "10.0.0.2"}))]),
            "address 10.0.0.2 also belongs to 10.0.0.2",
        ),
        (blank("10.1.0.3", "cp3", configs=[stored(3, etcd_image="etcd:v3.4.0")]), "would run etcd 3.4"),
        (blank("10.0.0.3", volumes={"sda6": {"partition_label": "EPHEMERAL", "name": "xfs"}}), "is not blank"),
        (replace(UNREACHABLE_NODE, is_new=True), "cannot inspect the new machine"),
    ],
)
def test_unusable_machine_blocks_both_a_restore_and_a_replacement(machine: NodeInspection, cause: str) -> None:
    serving = with_quorum(assess_with(failed_node(1), failed_node(2), machine, statements={"cp3": LOST}))

    assert cause in restore_obstacle(node(1), node(2), machine, statements={"cp3": LOST})
    assert cause in candidate_for(serving, RecoveryMethod.REPLACE).obstacle


def test_two_machines_never_get_the_same_host_name() -> None:
    configs = [stored(2, hostname="cp"), stored(3, hostname="cp")]

    obstacle = restore_obstacle(node(1), blank("10.0.0.2", configs=configs), blank("10.0.0.3", configs=configs))

    assert "host name cp also belongs to" in obstacle


def test_machine_at_an_old_address_is_left_alone_if_its_member_is_declared_lost() -> None:
    unspecified = blank("10.0.0.3", configs=[], is_new=False)

    plan = plan_for(assess_with(node(1), node(2), unspecified, statements={"cp3": LOST}))

    assert plan.new_machines == {}
    assert "10.0.0.3" not in plan.required_nodes


@pytest.mark.parametrize(("address", "is_reported"), [("10.1.0.3", True), ("10.0.0.3", False)])
def test_reports_an_endpoint_that_no_machine_has(address: str, is_reported: bool) -> None:
    configs = [stored(3, endpoint_host="10.0.0.3")]

    plan = plan_for(assess_with(node(1), node(2), blank(address, "cp3", configs=configs)))

    assert any("Kubernetes endpoint" in warning for warning in plan.chosen.warnings) is is_reported


def test_restore_compares_the_configurations_and_runs_the_preflight_only_on_configured_nodes() -> None:
    plan = plan_for(assess_with(node(1), node(2), blank("10.0.0.3")))

    assert [step.nodes for step in plan.steps if isinstance(step, TalosPreflight)] == [("10.0.0.1", "10.0.0.2")]
    assert_step_order(plan, [TalosCheckConfig, TalosCompareConfigs, TalosApplyConfig])


def test_replacement_checks_the_configuration_and_waits_for_the_new_machine() -> None:
    plan = plan_for(with_quorum(assess_with(failed_node(1), failed_node(2), blank("10.0.0.3"))))

    assert [step.nodes for step in plan.steps if isinstance(step, TalosPreflight)] == [("10.0.0.1", "10.0.0.2")]
    assert_step_order(plan, [TalosCheckConfig, TalosCompareConfigs, TalosApplyConfig, TalosAwaitMembers])
    assert [step.via for step in plan.steps if isinstance(step, TalosAwaitMembers)] == ["10.0.0.1"]


def test_effect_on_a_blank_machine_starts_with_its_setup() -> None:
    restore = candidate_for(assess_with(node(1), node(2), blank("10.0.0.3")), RecoveryMethod.RESTORE)

    assert restore.effects[2].effect.startswith("apply ")


def test_new_machine_that_has_its_configuration_only_joins() -> None:
    configured = replace(node(3), is_new=True)

    replacement = candidate_for(
        with_quorum(assess_with(failed_node(1), failed_node(2), configured)), RecoveryMethod.REPLACE
    )

    assert [effect.effect for effect in replacement.effects] == ["Talos then adds the node as a learner"]


def test_replacement_without_quorum_does_not_ask_to_fix_the_new_machine() -> None:
    assessment = assess_with(failed_node(1), node(2), blank("10.0.0.3", configs=[]))

    assert "machine configuration" not in candidate_for(assessment, RecoveryMethod.REPLACE).obstacle


def test_bootstraps_the_node_in_the_static_endpoints() -> None:
    configs = [stored(number, static_endpoints=frozenset({"10.0.0.2"})) for number in (1, 2, 3)]

    plan = plan_for(assess_with(*(blank(f"10.0.0.{n}", configs=configs) for n in (1, 2, 3))))

    assert plan.expected.members[0].node == "10.0.0.2"


def test_bootstraps_the_node_at_the_kubernetes_endpoint() -> None:
    configs = [replace(config, resolved_endpoint=("10.0.0.3",)) for config in CONFIGS]

    plan = plan_for(assess_with(*(blank(f"10.0.0.{n}", configs=configs) for n in (1, 2, 3))))

    assert plan.expected.members[0].node == "10.0.0.3"
