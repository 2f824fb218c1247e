"""What a recovered cluster needs beside its keys: the files that nodes have lost, and the login of today."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from builders.recovery import RecoveryHarness, when_done
from etcd_dr.adapters.companions import NodeCompanionSource
from etcd_dr.domain.recovery.candidate import MissingCompanions
from etcd_dr.domain.recovery.plan import KUBELET_KUBECONFIG, aside_suffix
from etcd_dr.domain.recovery.steps import LiftFence, ReplaceFiles, RestoreCompanions, StartEtcd
from etcd_dr.errors import AccessDenied, StepFailed, ToolFailed, UsageError
from etcd_dr.workflows.companions import (
    CompanionRequest,
    choose_replacement_files,
    find_missing_companions,
    read_companions,
)
from etcd_dr.workflows.snapshots.expectations import read_users
from fakes.login import FakeLogin, fake_hash

CA, SA = "/etc/kubernetes/pki/ca.key", "/etc/kubernetes/pki/sa.key"
APISERVER = "/etc/kubernetes/manifests/kube-apiserver.yaml"


class LossyWorld(RecoveryHarness):
    """The snapshot has three files of each node; cp1 is a new machine that has none of them, cp2 lost one."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        for node in self.plane.nodes:
            node.files |= {path: f"{path} of {node.name}".encode() for path in (CA, SA, APISERVER)}
        self.save_with_companions()
        self.plane.node("cp1").files.clear()
        del self.plane.node("cp2").files[CA]

    def save_with_companions(self) -> None:
        self.save(companions=CompanionRequest([NodeCompanionSource(lambda: self.plane, paths=[CA, SA, APISERVER])]))

    def lost_files(self, *, can_be_opened: bool = True) -> MissingCompanions:
        found = find_missing_companions(self.plane, self.snapshot.manifest.companions, deadline=1.0)
        return MissingCompanions(found, can_be_opened=can_be_opened)


@pytest.fixture
def world(tmp_path: Path) -> LossyWorld:
    return LossyWorld(tmp_path)


def test_lost_files_are_put_back_before_etcd_starts(world: LossyWorld) -> None:
    """Each node gets its own; a file that somebody has put there since the plan was made is never replaced."""
    plan = world.restore_plan(world.lost_files())

    steps = {step.node: step.paths for step in plan.steps if isinstance(step, RestoreCompanions)}
    assert steps == {"cp1": (CA, SA), "cp2": (CA,)}
    last_put = max(step.phase for step in plan.steps if isinstance(step, RestoreCompanions))
    assert last_put < min(step.phase for step in plan.steps if isinstance(step, StartEtcd))

    world.plane.node("cp1").files[CA] = b"newer"
    world.run(plan)

    assert world.is_recovered()
    assert world.plane.node("cp1").files == {CA: b"newer", SA: f"{SA} of cp1".encode()}
    assert world.plane.node("cp2").files[CA] == f"{CA} of cp2".encode()


def test_manifests_are_left_to_people(world: LossyWorld) -> None:
    """The kubelet would start an API server too early. A plan that replaces no file keeps its old digest."""
    plan = world.restore_plan(world.lost_files())

    assert not any(APISERVER in step.paths for step in plan.steps if isinstance(step, RestoreCompanions))
    assert any("cp1" in sentence and APISERVER in sentence for sentence in plan.afterwards)
    assert not any("cp3" in sentence and "missing" in sentence for sentence in plan.afterwards)
    assert plan.surroundings == ()
    assert not [word for word in ("replace", "surroundings") if word in plan.model_dump_json()]


def test_no_step_puts_back_what_cannot_be_opened_or_is_not_lost(world: LossyWorld) -> None:
    """Without the key the plan says what is missing, instead of failing in its middle."""
    closed = world.restore_plan(world.lost_files(can_be_opened=False))
    for node in world.plane.nodes:
        node.files |= dict.fromkeys((CA, SA, APISERVER), b"there")
    whole = world.restore_plan(world.lost_files())

    assert not any(isinstance(step, RestoreCompanions) for step in (*closed.steps, *whole.steps))
    assert any(CA in sentence and SA in sentence for sentence in closed.afterwards)


def test_files_come_from_the_newest_snapshot_that_has_them(world: LossyWorld) -> None:
    """One that was taken since then, as the first step of a replacement does, lacks what a node has lost."""
    plan = world.rebuild_plan(world.lost_files())
    world.save_with_companions()

    world.run(plan)

    assert world.plane.node("cp1").files[SA] == f"{SA} of cp1".encode()
    assert world.plane.node("cp2").files[CA] == f"{CA} of cp2".encode()


def put_back(world: LossyWorld, *asked: str) -> MissingCompanions:
    """Return what a plan is given where a person asks for these files."""
    facts = world.snapshot.manifest.companions
    assert facts is not None
    files = read_companions(world.archive, world.snapshot.id, facts, decoder=world.decoder)
    chosen = choose_replacement_files(world.plane, files, asked, deadline=1.0)
    return replace(world.lost_files(), replaced=chosen, snapshot_id=str(world.snapshot.id))


@pytest.mark.parametrize("asked", [SA, "/etc/kubernetes/pki"])
def test_file_that_is_asked_for_takes_the_place_of_the_nodes_own_until_an_abort(world: LossyWorld, asked: str) -> None:
    """Before the API server starts; nothing is deleted, and what a node had lost stays there."""
    own = world.plane.node("cp3").files
    own[SA] = b"of a node that was built anew"
    world.plan = plan = world.restore_plan(put_back(world, asked))

    [step] = [step for step in plan.steps if isinstance(step, ReplaceFiles)]
    assert (step.node, step.files) == ("cp3", {SA: f"cp3{SA}"})
    assert step.phase < min(each.phase for each in plan.steps if isinstance(each, StartEtcd | LiftFence))

    world.stop_at("start_etcd", node="cp3")
    assert own[SA] == f"{SA} of cp3".encode()
    assert own[f"{SA}.{aside_suffix(plan.recovery_id)}"] == b"of a node that was built anew"

    assert "Companion files that the recovery restored remain on the nodes." in world.abort().warnings
    assert (own[SA], world.plane.node("cp2").files[CA]) == (b"of a node that was built anew", f"{CA} of cp2".encode())


def test_only_what_the_snapshot_has_can_be_put_back(world: LossyWorld) -> None:
    """A manifest is not: the kubelet would start it."""
    for path in ("/etc/kubernetes/pki/none.key", APISERVER):
        with pytest.raises(UsageError):
            put_back(world, path)


def test_kubelet_gets_a_certificate_of_the_authority_that_is_put_back(world: LossyWorld) -> None:
    """Its own is in no snapshot, and a person makes it before anything starts: no pod would run."""
    login = {KUBELET_KUBECONFIG: f"cp3{KUBELET_KUBECONFIG}"}
    lost = replace(world.lost_files(), replaced={"cp3": login}, snapshot_id=str(world.snapshot.id))

    kinds = [step.kind for step in world.restore_plan(lost).steps if step.node == "cp3"]

    assert kinds.index("replace-files") < kinds.index("by-hand") < kinds.index("start-etcd")


USERS = {"root": fake_hash("before"), "bob": fake_hash("bobs"), "by-certificate": b""}


@pytest.fixture
def secured(tmp_path: Path) -> RecoveryHarness:
    """The newest snapshot has users, of whom `root` had the password `before`."""
    world = RecoveryHarness(tmp_path)
    world.save(replace(world.database, users=USERS))
    return world


def passwords(world: RecoveryHarness, *, state: str = "state") -> dict[str, bytes]:
    """Return what the members are built from."""
    [path] = (world.directory / state).rglob("snapshot.db")
    return {user.name: user.password_hash for user in read_users(path) or ()}


def test_changed_password_is_that_of_today_in_what_is_built(secured: RecoveryHarness) -> None:
    """Only the configured user's changes; the others are named, because theirs are old again."""
    secured.login, seen = FakeLogin("root", "after"), []

    report = secured.run(on_entry=when_done("build-data", lambda: seen.append(passwords(secured)))).report

    assert seen[0] == USERS | {"root": fake_hash("after")}
    assert report.verification["is_as_predicted"] is True
    assert [line for line in report.afterwards if "bob" in line and "passwd" in line]


def test_other_machine_that_resumes_gives_the_password_again(secured: RecoveryHarness) -> None:
    secured.login, secured.restorer.failures = FakeLogin("root", "after"), [ToolFailed("killed")]
    secured.fail()
    secured.plane.node("cp1").vanish("stop_etcd")

    with pytest.raises(StepFailed):
        secured.take_over()

    assert passwords(secured, state="office")["root"] == fake_hash("after")


@pytest.mark.parametrize("login", [FakeLogin("alice", "x"), FakeLogin("by-certificate", "x"), FakeLogin("", "")])
def test_login_that_could_never_work_is_refused_before_a_node_is_touched(
    secured: RecoveryHarness, login: FakeLogin
) -> None:
    """The user was made later, never had a password, or none is configured: the users of then are named."""
    secured.login = login

    failed = secured.fail()

    assert "snapshot" in str(failed)
    assert "bob, root" in failed.next_step
    assert secured.node_calls == {"look", "room"}


def test_certificate_is_left_to_etcd(secured: RecoveryHarness) -> None:
    """etcd takes the user from its common name: nothing is tried, changed or claimed."""
    secured.login = FakeLogin("", "", has_certificate=True)

    assert not [line for line in secured.run().report.afterwards if "passwd" in line]


@pytest.mark.parametrize("denied_call", ["hash_kv", "read"], ids=["while verifying", "while waiting for members"])
def test_refused_login_is_told_with_the_day_of_its_password(secured: RecoveryHarness, denied_call: str) -> None:
    """A plan of an earlier version fits no login: then the old password is the way on, and somebody has to say so."""
    secured.login, plan = FakeLogin("root", "after"), secured.plan
    steps = [step.model_copy(update={"fits_login": False}) if "fetch" in step.id else step for step in plan.steps]
    for member in secured.cluster.members:
        member.errors[denied_call] = AccessDenied("authentication failed, invalid user ID or password")

    error = secured.fail(plan.model_copy(update={"steps": tuple(steps)}))

    assert "authentication failed" in error.message
    assert "reverted" not in error.message
    assert f"{secured.snapshot.taken_at:%Y-%m-%d %H:%M}" in error.next_step
    assert error.next_step.count("the old password of user root") == 1
