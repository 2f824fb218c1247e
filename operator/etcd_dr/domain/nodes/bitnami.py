"""The two settings of Bitnami's chart by which its scripts delete a member's data, and how they are turned off.

Both are read from the container, so they are found in copies of the chart too. Sources: bitnami/containers, `libetcd.sh`
(etcd_initialize, was_etcd_member_removed) and `prestop.sh`.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from dataclasses import dataclass

from etcd_dr.domain.nodes.statefulset import Document, StatefulSet, StatefulSetReport

_RESTORES = "ETCD_DISASTER_RECOVERY"


@dataclass(frozen=True, slots=True)
class ScriptSetting:
    """`is_on` is asked of etcd's container and its variables; `off` is the patch of that container that ends it."""

    name: str
    title: str
    harm: str
    is_on: Callable[[Document, Mapping[str, str]], bool]
    off: Document

    def is_in_template(self, report: StatefulSetReport) -> bool:
        return report.statefulset is not None and self._is_in(report.statefulset, report)

    def pods_with_it(self, report: StatefulSetReport) -> list[str]:
        """Return the pods that were made with it and have a node: a changed template changes none of them."""
        if (found := report.statefulset) is None:
            return []
        placed = {name: pod for name, pod in sorted(report.pods.items()) if pod["spec"].get("nodeName")}
        as_sets = {name: {**found.document, "spec": {**found.spec, "template": pod}} for name, pod in placed.items()}
        return [name for name, made in as_sets.items() if self._is_in(StatefulSet(made, found.container_name), report)]

    def _is_in(self, found: StatefulSet, report: StatefulSetReport) -> bool:
        return self.is_on(found.container, found.command(found.pod_name(0), report.values).environment)

    def turn_off(self, report: StatefulSetReport) -> str:
        """Return the command that takes it out of the template. With OnDelete in the same patch no pod restarts for it."""
        name = report.statefulset.container["name"] if report.statefulset else "etcd"
        spec = {
            "updateStrategy": {"type": "OnDelete", "rollingUpdate": None},
            "template": {"spec": {"containers": [{"name": name, **self.off}]}},
        }
        return report.kubectl(
            "patch", "statefulset", report.name, "-p", json.dumps({"spec": spec}, separators=(",", ":"))
        )


def roll_pods(report: StatefulSetReport) -> str:
    """Return the command by which the pods are made anew from a changed template, one after the other."""
    return report.kubectl(
        "patch", "statefulset", report.name, "-p", '{"spec":{"updateStrategy":{"type":"RollingUpdate"}}}'
    )


def _is_yes(value: str) -> bool:
    return value.lower() in ("1", "yes", "true")


DISASTER_RECOVERY = ScriptSetting(
    "bitnami-restore",
    "Bitnami's start script (disasterRecovery.enabled)",
    "replaces a member's data with Bitnami's latest snapshot if the member starts while most other members are "
    "unreachable",
    lambda _, variables: _is_yes(variables.get(_RESTORES, "")),
    {"env": [{"name": _RESTORES, "value": "no", "valueFrom": None}]},
)
PRESTOP = ScriptSetting(
    "bitnami-prestop",
    "Bitnami's preStop hook (removeMemberOnContainerTermination)",
    "removes a member from the cluster when its pod stops. The next start then deletes the member's data, including "
    "restored data",
    lambda container, variables: (
        "/scripts/etcd/prestop.sh" in str(container.get("lifecycle", {}).get("preStop"))
        and not _is_yes(variables.get("ETCD_DISABLE_PRESTOP", ""))
    ),
    {"lifecycle": {"preStop": None}},
)
