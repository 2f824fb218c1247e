"""TODO."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace

from etcd_dr.domain.kubeadm.steps import (
    StageManifests,
    StartStoppedKubelet,
)
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.needs import _POD_FINDINGS, STEP_NEEDS, Needs, _programs, nodes_of
from etcd_dr.domain.recovery.stored_steps import Step

_PLATFORM_PROGRAMS = {"systemd": _programs("systemctl")}
_ETCD_STEPS = (steps.StopEtcd, steps.StartEtcd, steps.SetDataAside, steps.PlaceData)


def step_needs(step: Step, platform: str) -> Needs:
    if type(step) not in STEP_NEEDS:
        return Needs()
    needs = STEP_NEEDS[type(step)] | _PLATFORM_PROGRAMS.get(platform, Needs())
    if platform == "systemd" and isinstance(step, _ETCD_STEPS):  # These steps work without the node's kubelet.
        return replace(
            needs, findings=needs.findings - _POD_FINDINGS, certificates=needs.certificates - {"kubelet.conf"}
        )
    if isinstance(step, StageManifests):
        return needs | Needs(images=frozenset(step.images))
    if isinstance(step, StartStoppedKubelet) and step.was_etcd_running:
        return needs | _programs("crictl")  # Without a kubelet, nothing else stops the containers.
    return needs


def needs_by_node(planned: Iterable[Step], platform: str) -> dict[str, Needs]:
    needs: dict[str, Needs] = {}
    for step in planned:
        for node in nodes_of(step) if type(step) in STEP_NEEDS else ():
            needs[node] = needs.get(node, Needs()) | step_needs(step, platform)
    return needs
