"""Detection of the two settings in Bitnami's etcd chart that can delete a member's data.

The settings are read from the container spec, so they are also detected in forks of the chart. Sources:
bitnami/containers, `libetcd.sh` (etcd_initialize, was_etcd_member_removed) and `prestop.sh`.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from dataclasses import dataclass

from etcd_dr.domain.pods.statefulset import Document, StatefulSet, StatefulSetReport

_DISASTER_RECOVERY_VARIABLE = "ETCD_DISASTER_RECOVERY"


@dataclass(frozen=True, slots=True)
class ScriptSetting:
    """A Helm value that enables a destructive script."""

    name: str
    title: str
    harm: str
    is_enabled: Callable[[Document, Mapping[str, str]], bool]
    disable_patch: Document

    def is_in_template(self, report: StatefulSetReport) -> bool:
        return report.statefulset is not None and self._is_enabled_in(report.statefulset, report)

    def affected_pods(self, report: StatefulSetReport) -> list[str]:
        """Return the names of the scheduled pods that have this setting enabled.

        Existing pods keep the setting even after it is removed from the template.
        """
        statefulset = report.statefulset
        if statefulset is None:
            return []

        names = []
        for name, pod in sorted(report.pods.items()):
            if not pod["spec"].get("nodeName"):
                continue
            # Substitute the pod for the template, so that its variables are resolved in the same way.
            document = {**statefulset.document, "spec": {**statefulset.spec, "template": pod}}
            if self._is_enabled_in(StatefulSet(document, statefulset.container_name), report):
                names.append(name)
        return names

    def _is_enabled_in(self, statefulset: StatefulSet, report: StatefulSetReport) -> bool:
        return self.is_enabled(
            statefulset.container, statefulset.command(statefulset.pod_name(0), report.values).environment
        )

    def disable_command(self, report: StatefulSetReport) -> str:
        """Return the kubectl command that disables this setting in the pod template.

        The patch also sets the update strategy to OnDelete, so that no pod restarts.
        """
        name = report.statefulset.container["name"] if report.statefulset else "etcd"
        spec = {
            "updateStrategy": {"type": "OnDelete", "rollingUpdate": None},
            "template": {"spec": {"containers": [{"name": name, **self.disable_patch}]}},
        }
        return report.kubectl(
            "patch", "statefulset", report.name, "-p", json.dumps({"spec": spec}, separators=(",", ":"))
        )


def rolling_update_command(report: StatefulSetReport) -> str:
    return report.kubectl(
        "patch", "statefulset", report.name, "-p", '{"spec":{"updateStrategy":{"type":"RollingUpdate"}}}'
    )


def _is_true(value: str) -> bool:
    return value.lower() in ("1", "yes", "true")


DISASTER_RECOVERY = ScriptSetting(
    "bitnami-restore",
    "Bitnami's start script (disasterRecovery.enabled)",
    "replaces a member's data with Bitnami's latest snapshot if the member starts while most other members are "
    "unreachable",
    lambda _, variables: _is_true(variables.get(_DISASTER_RECOVERY_VARIABLE, "")),
    {"env": [{"name": _DISASTER_RECOVERY_VARIABLE, "value": "no", "valueFrom": None}]},
)
PRESTOP = ScriptSetting(
    "bitnami-prestop",
    "Bitnami's preStop hook (removeMemberOnContainerTermination)",
    "removes a member from the cluster when its pod stops. The next start then deletes the member's data, including "
    "restored data",
    lambda container, variables: (
        "/scripts/etcd/prestop.sh" in str(container.get("lifecycle", {}).get("preStop"))
        and not _is_true(variables.get("ETCD_DISABLE_PRESTOP", ""))
    ),
    {"lifecycle": {"preStop": None}},
)
