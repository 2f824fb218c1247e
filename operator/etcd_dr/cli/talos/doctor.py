"""The output of `etcd-dr doctor` for Talos nodes."""

from __future__ import annotations

from etcd_dr.cli.doctor_output import DoctorOutput, access_problem
from etcd_dr.cli.output import Cell, Table, table
from etcd_dr.documents.doctor import DoctorDocument
from etcd_dr.documents.talos import talos_doctor_document
from etcd_dr.domain.health.doctor import DoctorReport
from etcd_dr.domain.talos.node_state import TalosReport
from etcd_dr.domain.talos.observation import TalosObservation
from etcd_dr.domain.text import format_size


class TalosDoctorOutput(DoctorOutput):
    """Shows the state that the Talos API reports for each node."""

    def node_table(self, report: DoctorReport) -> Table:
        headings = ("NODE", "TALOS", "TYPE", "ETCD", "HEALTHY", "ROLE", "ETCD VERSION", "DB")
        return table(headings, map(_node_row, report.observation_as(TalosObservation).nodes), unknown="-")

    def document(self, report: DoctorReport) -> DoctorDocument:
        return talos_doctor_document(report)


def _node_row(node: TalosReport) -> tuple[Cell, ...]:
    service = node.service("etcd")
    status = node.status.value
    version = node.version
    role = None
    if status is not None and status.version:
        if status.is_learner:
            role = "learner"
        elif status.is_leader:
            role = "leader"
        else:
            role = "follower"
    return (
        node.address,
        version.value.tag if version.value else access_problem(version.failure, is_reachable=node.is_reachable),
        str(node.machine_type.value or "-"),
        service.state if service else None,
        {True: "yes", False: "no", None: None}[service.is_healthy if service else None],
        role,
        status.version if status and status.version else None,
        format_size(status.db_size_bytes) if status and status.db_size_bytes else None,
    )


IMPLEMENTATION = TalosDoctorOutput()
