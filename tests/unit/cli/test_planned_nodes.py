"""Suggested commands do not contact the machines that a recovery has replaced."""

from __future__ import annotations

from io import StringIO
from types import SimpleNamespace

import pytest

from etcd_dr.cli.global_options import GlobalOptions
from etcd_dr.cli.hint_completion import HintCompleter
from etcd_dr.cli.invocation import Invocation
from etcd_dr.cli.process import Process
from etcd_dr.cli.recovery.planned_nodes import complete_report_command, hints_for_remaining_nodes
from etcd_dr.errors import StepFailed
from etcd_dr.hints import ShellCommand, hint, hint_commands


def test_doctor_gets_the_new_machine_after_a_failed_step() -> None:
    invocation = SimpleNamespace(configured_target=lambda: SimpleNamespace(control_plane=None))
    addresses = {"cp1": "10.0.0.1", "cp9": "10.0.0.9"}
    plan = SimpleNamespace(platform="static-pod", new_machines={"cp9": "cp1"}, addresses=addresses, lost_nodes=["cp1"])
    next_step = hint("Run:", ShellCommand("etcd-dr doctor --node cp9"), ShellCommand("etcd-dr recover abort"))

    with pytest.raises(StepFailed) as raised, hints_for_remaining_nodes(invocation, lambda: plan):
        raise StepFailed("a step failed", next_step=next_step)

    assert list(hint_commands(HintCompleter({"ssh_node": ["cp1=10.0.0.1"]}).complete(raised.value.next_step))) == [
        "etcd-dr doctor --ssh-node cp9=10.0.0.9 --node cp9",
        "etcd-dr recover abort --ssh-node cp1=10.0.0.1",
    ]


def test_commands_get_the_final_addresses_of_new_talos_machines() -> None:
    options = GlobalOptions(talosconfig="t", talos_nodes="10.0.0.1,10.0.0.2", ssh_option=["ProxyCommand=secret"])
    invocation = Invocation(options, Process({}, StringIO(), StringIO(), StringIO(), ()))
    plan = SimpleNamespace(
        platform="talos",
        new_machines={"10.0.0.9": "cp1"},
        addresses={"10.0.0.1": "10.0.0.1", "10.0.0.2": "10.0.0.2", "10.0.0.9": "10.0.0.77"},
        moves={"10.0.0.77": "10.0.0.9"},
        lost_nodes=["10.0.0.1"],
    )

    with hints_for_remaining_nodes(invocation, lambda: plan):
        in_report = complete_report_command(invocation, plan, "etcd-dr doctor")

    assert in_report == "etcd-dr doctor --talosconfig t --talos-nodes 10.0.0.2,10.0.0.9"
    assert invocation.hints.complete_command("etcd-dr doctor").startswith(in_report)
