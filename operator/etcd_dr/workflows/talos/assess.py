"""Reads the evidence for assessing a Talos cluster and its new machines."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial

from etcd_dr.domain.members.cluster_view import ClusterView
from etcd_dr.domain.members.observation import Observation
from etcd_dr.domain.members.urls import url_host_port
from etcd_dr.domain.recovery.assessment import Assessment, AssessmentInput, NodeInspection
from etcd_dr.domain.recovery.inspection.assessor import assess
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.talos.machine_config import StoredConfig
from etcd_dr.domain.talos.new_machines import plan_moves, with_moves
from etcd_dr.domain.talos.reports import maintenance_machine
from etcd_dr.workflows.recovery.inspection.assess import AssessPorts, EvidenceReader
from etcd_dr.workflows.talos.config_files import with_stored_configs


@dataclass(frozen=True, slots=True)
class TalosEvidenceReader(EvidenceReader):
    """Adds the machine configurations and the copied databases to an assessment.

    Attributes:
        given_names: The name in `--new-node` of each new machine, by node.
        read_configs: Returns the configurations that a new machine can receive.
        read_data: Copies the members' databases (see `member_data.py`). If it is None, they are not read.
    """

    given_names: Mapping[str, str] = field(default_factory=dict)
    read_configs: Callable[[Catalog | None], Sequence[StoredConfig]] = lambda _: ()
    read_data: Callable[[AssessmentInput], AssessmentInput] | None = None

    def complete_inspections(
        self, inspections: tuple[NodeInspection, ...], catalog: Catalog | None
    ) -> tuple[NodeInspection, ...]:
        named = [replace(node, given_name=self.given_names.get(node.node, "")) for node in inspections]
        return with_stored_configs(named, partial(self.read_configs, catalog))

    def select_endpoints(self, observation: Observation, inspections: Sequence[NodeInspection]) -> Observation:
        machines = (maintenance_machine(inspection.report) for inspection in inspections)
        return _without_hosts(observation, {machine.host for machine in machines if machine is not None})

    def read_api_servers(self, ports: AssessPorts, view: ClusterView) -> tuple[str, ...]:
        return ()  # The Talos API cannot read keys.

    def assign_addresses(self, inputs: AssessmentInput, moves: Mapping[str, str]) -> AssessmentInput:
        moves = moves or plan_moves(assess(_with_any_names(inputs)))
        observation = _without_hosts(inputs.observation, {node.strip("[]") for node in moves})
        return replace(inputs, inspections=with_moves(inputs.inspections, moves), observation=observation)

    def assess_with_member_data(
        self, ports: AssessPorts, inputs: AssessmentInput
    ) -> tuple[AssessmentInput, Assessment]:
        if self.read_data is not None:
            with_data = self.read_data(_with_any_names(inputs))
            inputs = replace(with_data, is_for_existing_plan=inputs.is_for_existing_plan)
        return inputs, assess(inputs)


def _with_any_names(inputs: AssessmentInput) -> AssessmentInput:
    """Accept any name in the user's declarations, because some members are known only from the copied databases."""
    return replace(inputs, is_for_existing_plan=True)


def _without_hosts(observation: Observation, hosts: Collection[str]) -> Observation:
    """Remove the endpoints of new machines, whose errors would suggest members that reject etcd-dr."""
    endpoints = tuple(
        endpoint for endpoint in observation.endpoints if url_host_port(endpoint.endpoint)[0] not in hosts
    )
    return replace(observation, endpoints=endpoints)
