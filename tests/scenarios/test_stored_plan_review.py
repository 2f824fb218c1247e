"""Before a recovery acts on paths or addresses from the store, the user sees them."""

from __future__ import annotations

import io
from contextlib import ExitStack
from pathlib import Path
from unittest.mock import Mock

import pytest

from builders.command_line import CommandLine, CommandResult, FakeStream
from builders.plan_position import facts, new_cluster_plan, position_of
from builders.recovery import make_empty_plan
from builders.restore_output import restore_choice
from etcd_dr.adapters.context import CancellationSwitch
from etcd_dr.cli.global_options import GlobalOptions
from etcd_dr.cli.invocation import Invocation
from etcd_dr.cli.output import Screen, draw
from etcd_dr.cli.process import Process
from etcd_dr.cli.recovery import session_setup
from etcd_dr.cli.recovery.commands import _confirm_resume
from etcd_dr.cli.recovery.pages import plan_page
from etcd_dr.cli.recovery.prompts import Prompter
from etcd_dr.cli.recovery.terminal_dialog import TerminalDialog
from etcd_dr.config.model import TrustSection
from etcd_dr.config.store_keys import StoreKeys
from etcd_dr.config.stores.section import StoreSection
from etcd_dr.domain.layout import ClusterLayout
from etcd_dr.domain.recovery.assessment import QuorumStatus
from etcd_dr.domain.recovery.execution.position import RecoveryPosition
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.recovery.steps import ReplaceFiles, RestoreControlPlaneFiles, StopEtcd
from etcd_dr.errors import Cancelled, EtcdDrError, RecoveryNotVouched, UsageError
from etcd_dr.wiring.stores import open_store
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.journal.store import StoreJournal
from etcd_dr.workflows.recovery.check_results import CheckResults
from etcd_dr.workflows.recovery.checks import checked_plan
from etcd_dr.workflows.recovery.dialog import RestoreRequest
from fakes.context import fake_context
from fakes.signers import SigningUser

# The paths

MISSING = (*(f"/etc/kubernetes/pki/{number}.key" for number in range(12)), "/etc/cron.d/unexpected")
REPLACED = tuple(f"/etc/kubernetes/{number}.conf" for number in range(5))
RESTORE_FILES = RestoreControlPlaneFiles(id="restore-files", phase=1, node="cp1", paths=MISSING)
REPLACE_FILES = ReplaceFiles(id="replace-files", phase=2, node="cp2", snapshot_id="1", files={p: p for p in REPLACED})
PLAN_WITH_FILES = make_empty_plan().replace(steps=(RESTORE_FILES, REPLACE_FILES))


def listed_paths(output: str) -> list[str]:
    return [path for path in (*MISSING, *REPLACED) if path in output]


def test_plan_lists_every_file_that_it_writes() -> None:
    output = io.StringIO()

    draw(Screen(output), plan_page(PLAN_WITH_FILES))

    assert listed_paths(output.getvalue()) == [*MISSING, *REPLACED]


@pytest.mark.parametrize("yes", [False, True])
def test_restore_lists_the_files_before_it_checks_the_nodes(monkeypatch: pytest.MonkeyPatch, yes: bool) -> None:
    monkeypatch.setattr(checked_plan, "check_prerequisites", Mock())
    monkeypatch.setattr(checked_plan, "settle_recipients", Mock())
    monkeypatch.setattr(checked_plan, "make_plan", Mock(return_value=PLAN_WITH_FILES))
    monkeypatch.setattr(checked_plan, "check_plan", Mock(side_effect=Cancelled("stopped by the test")))
    output = io.StringIO()
    request = RestoreRequest(choice=restore_choice(), yes=yes)
    prompter = Prompter(io.StringIO(), Screen(output), subject="prod", cancellation=CancellationSwitch())
    dialog = TerminalDialog(Mock(complete_commands=str), request, prompter, verbose=False, is_quiet=True)

    with pytest.raises(Cancelled):
        checked_plan.make_checked_plan(Mock(), request, CheckResults(raises=True), dialog, ExitStack())

    assert listed_paths(output.getvalue()) == [*MISSING, *REPLACED]


def decline_resume(position: RecoveryPosition) -> str:
    """Assert that `recover resume` prompts, and return the text before the prompt."""
    terminal = FakeStream()
    process = Process({}, FakeStream("no\n", is_terminal=True), FakeStream(), terminal, ())
    with pytest.raises(EtcdDrError, match="nothing was changed"):
        _confirm_resume(Invocation(GlobalOptions(), process), position, lost_before=())
    return terminal.getvalue()


def test_resume_prompts_even_if_only_missing_files_remain() -> None:
    plan = make_empty_plan().replace(steps=(RESTORE_FILES,))

    assert listed_paths(decline_resume(position_of(plan))) == list(MISSING)


def test_resume_lists_the_remaining_files_and_disruptive_steps() -> None:
    stop = StopEtcd(id="stop-etcd", phase=3, node="cp3", title="stop etcd on cp3", why="its data is replaced")
    plan = make_empty_plan().replace(steps=(RESTORE_FILES, REPLACE_FILES, stop))

    output = decline_resume(position_of(plan, after=RESTORE_FILES.id))

    assert listed_paths(output) == list(REPLACED)
    assert "stop etcd on cp3" in output


# The addresses

PLAN = make_empty_plan().replace(platform="static-pod")
WITH_NEW_MACHINE = PLAN.replace(new_machines={"cp9": ""}, addresses={"cp1": "cp1.invalid", "cp9": "cp9.invalid"})
WITH_API_SERVER = PLAN.replace(api_servers={"api1": "api1.invalid"})
WITH_MEMBERS = PLAN.replace(expected=new_cluster_plan(facts(QuorumStatus.LOST_FOR_GOOD)).expected)


class OtherMachine:
    """Resumes a plan that exists only in the store. The command is stopped before it would connect to a node."""

    def __init__(self, directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.cli = CommandLine(directory, {"HOME": str(directory)})
        self._node_search = Mock(side_effect=Cancelled("stopped by the test"))
        monkeypatch.setattr(session_setup, "_should_discover_nodes", self._node_search)

    @property
    def has_reached_the_nodes(self) -> bool:
        return self._node_search.called

    def require_signatures(self) -> None:
        self.cli.environment["ETCD_DR_TRUST__SIGNERS"] = SigningUser(self.cli.directory, "owner").public_key_line

    def resume(self, plan: Plan, *flags: str, stdin: str | None = None) -> CommandResult:
        section = StoreSection.model_validate({"name": "main", "directory": {"path": self.cli.store}})
        store = open_store(section, fake_context(), StoreKeys(TrustSection()))
        StoreJournal(Archive(store, ClusterLayout("", "prod"), fake_context())).create(plan)
        selection = (plan.recovery_id, "--store", self.cli.store, "--cluster", "prod")
        return self.cli("recover", "resume", *selection, "--yes", "-o", "json", *flags, stdin=stdin)


@pytest.fixture
def machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> OtherMachine:
    return OtherMachine(tmp_path, monkeypatch)


@pytest.mark.parametrize("answer", ["yes", "no"])
@pytest.mark.parametrize(("plan", "address"), [(WITH_NEW_MACHINE, "cp9.invalid"), (WITH_API_SERVER, "api1.invalid")])
def test_new_machines_and_api_servers_need_confirmation(
    machine: OtherMachine, plan: Plan, address: str, answer: str
) -> None:
    result = machine.resume(plan, stdin=f"{answer}\n")

    assert address in result.err.partition("Connect to these nodes?")[0]
    assert machine.has_reached_the_nodes is (answer == "yes")


@pytest.mark.parametrize(("stored", "is_confirmed"), [("cp9.invalid", True), ("mallory@cp9.invalid", False)])
def test_specified_host_does_not_confirm_a_stored_user_name(
    machine: OtherMachine, stored: str, is_confirmed: bool
) -> None:
    machine.resume(WITH_NEW_MACHINE.replace(addresses={"cp9": stored}), "--ssh-node", "cp9=cp9.invalid")

    assert machine.has_reached_the_nodes is is_confirmed


def test_old_machine_with_a_user_name_needs_confirmation(machine: OtherMachine) -> None:
    plan = WITH_NEW_MACHINE.replace(addresses={"cp1": "mallory@cp1.invalid", "cp9": "cp9.invalid"})

    result = machine.resume(plan)

    assert result.error["code"] == UsageError.code
    assert "--ssh-node mallory@cp1.invalid" in result.error["next_step"]
    assert not machine.has_reached_the_nodes


each_source_of_addresses = pytest.mark.parametrize(
    "plan", [WITH_NEW_MACHINE, WITH_API_SERVER, WITH_MEMBERS], ids=["new machine", "API server", "members"]
)


@each_source_of_addresses
def test_unsigned_plan_is_rejected_before_any_node_is_contacted(machine: OtherMachine, plan: Plan) -> None:
    machine.require_signatures()

    result = machine.resume(plan, stdin="yes\n")

    assert not machine.has_reached_the_nodes
    assert result.error["code"] == RecoveryNotVouched.code


@each_source_of_addresses
def test_unsigned_plan_is_used_with_trust_unsigned(machine: OtherMachine, plan: Plan) -> None:
    machine.require_signatures()

    machine.resume(plan, "--trust-unsigned", plan.recovery_id, stdin="yes\n")

    assert machine.has_reached_the_nodes
