"""The rules for blank machines that replace lost machines.

A new machine is an empty member like any other, so it does not affect the choice of a recovery method. It only has to
be empty, and its name has to be free. The platform plans the setup of machines that have no etcd yet.
"""

from __future__ import annotations

from etcd_dr.domain.recovery.assessment import Assessment, MemberAssessment, MemberVerdict
from etcd_dr.hints import hint


def machine_name(machine: MemberAssessment) -> str:
    """Return the name of the member on a new machine. Without `--new-node`, the machine keeps the old member's name."""
    is_specified = machine.inspection is not None and machine.inspection.is_new
    keeps_name = machine.is_blank and not is_specified and machine.member is not None and machine.member.name
    return machine.name if keeps_name else machine.configured_name


def lost_members(assessment: Assessment) -> list[MemberAssessment]:
    """Return the members whose machines are gone, including those whose address now belongs to a new machine."""
    return [
        member
        for member in assessment.members
        if member.member is not None and (member.verdict is MemberVerdict.SAID_LOST or member.is_new_machine)
    ]


def pair_by_name(assessment: Assessment) -> dict[str, str]:
    """Pair the machines with the lost members by name, then by address, and the rest in order."""
    unpaired = [member.name for member in lost_members(assessment)]
    pairs = {}
    for preferred in (machine_name, lambda machine: machine.name, lambda _: next(iter(unpaired), "")):
        for machine in assessment.new_machines:
            if machine.node not in pairs and (name := preferred(machine)) in unpaired:
                pairs[machine.node] = name
                unpaired.remove(name)
    return {machine.node: pairs.get(machine.node, "") for machine in assessment.new_machines}


def machine_obstacle(assessment: Assessment, machine: MemberAssessment) -> str:
    """Return the reason why no recovery method can use a new machine, or an empty string."""
    state = machine.report
    if state is None:
        failure = machine.node_state.failure
        return f"cannot inspect the new machine {machine.node}" + (f": {failure.message}" if failure else "")
    if state.etcd is None and not state.not_blank_reason:
        return hint(
            state.unknown_launch_message,
            "Install etcd and its unit on the new machine, but do not start it.",
            "For a Kubespray cluster, install only etcd's binary, kubeadm and the kubelet.",
        )

    if machine.is_live or machine.verdict not in (MemberVerdict.WIPED, MemberVerdict.NEVER_STARTED):
        reason = state.not_blank_reason or "it has etcd data"
    else:
        reason = assessment.platform.inspection.not_blank_reason(state)
    if reason:
        return hint(
            f"{machine.node} is not a blank machine: {reason}",
            "Check the address. If the machine is a node of this cluster, do not specify it with --new-node.",
            "etcd-dr never overwrites etcd data or a Kubernetes node, because they may belong to another cluster.",
        )

    name = machine_name(machine)
    lost = lost_members(assessment)
    if any(member.member is not None and member.name == name and member not in lost for member in assessment.members):
        return hint(
            f"the new machine {machine.node} cannot be named {name}, because the old machine of that member responds",
            "Shut down the old machine, or choose another name.",
        )
    if sum(machine_name(other) == name for other in assessment.new_machines) > 1:
        return f"several new machines would be named {name}"
    return ""
