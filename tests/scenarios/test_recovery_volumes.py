"""The volumes of deleted claims go before the store, and are not blindly trusted. `scenarios.assessment_rows` explains the rows."""

from __future__ import annotations

import copy
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest

from builders.planning import PlanningHarness
from etcd_dr.adapters.journal import DirectoryJournal, LocalWorkDirectories
from etcd_dr.adapters.kubernetes.statefulset import StatefulSetApi
from etcd_dr.adapters.kubernetes.volumes import StatefulSetVolumes
from etcd_dr.domain.members.observation import ProbeResult
from etcd_dr.domain.recovery.volumes import ABANDONED_ANNOTATION
from etcd_dr.errors import ApiUnreachable, Failure, ResourceMissing, StepFailed
from etcd_dr.workflows.recovery.execution import RecoveryPorts
from etcd_dr.workflows.recovery.run import abort_recovery, resume_recovery, run_plan
from fakes.control_plane import FakeData, FakeNode
from fakes.statefulset import Document, SetDocuments
from rows import bend, rows
from scenarios.assessment_rows import Lacks, Look, Row


class VolumeWorld(PlanningHarness):
    """Pod etcd-N had pv-N for 30 days. Also the Kubernetes API, whose controller of volumes binds at once."""

    namespace = "shop"

    def __init__(self, directory: Path | None = None) -> None:
        super().__init__()
        self._directory, self.set, self.seen_as = directory, SetDocuments(), dict[str, Any]()
        self.changes_left = -1
        self.members("etcd-0", "etcd-1", "etcd-2")
        self.disks = {f"pv-{node.name[-1]}": node.data for node in self.plane.nodes}
        for node in self.plane.nodes:
            node._look = lambda look=node._look: replace(look(), pods=replace(self.set.report(), **self.seen_as))  # type: ignore[method-assign,misc]
            node.on_start, node.on_stop = self._come_up, lambda node: self.cluster[node.name].stop()

    def lose(self, *numbers: int, hours_ago: float = 0.1, to: str = "new", serving: int = 0) -> None:
        """Delete claims. The set makes new ones, on which the members end, or begin a cluster that is at `serving` by now."""
        for pod in (f"etcd-{number}" for number in numbers):
            old = self.set.volumes[self.set.claims[f"data-{pod}"]["spec"]["volumeName"]]
            self.set.make_claim(pod, f"{to}-{pod[-1]}", days=hours_ago / 24, policy="Delete")
            old["status"]["lastPhaseTransitionTime"] = (self.clock.now() - timedelta(hours=hours_ago)).isoformat()
            self.data(pod, revision=serving) if serving else self.wipe(pod)
            self.member(pod, revision=serving or 1000)

    def delete_namespace(self) -> None:
        self.lose(0, 1, 2, to="last")
        self.set.claims, self.seen_as = {}, {"statefulset": None}

    def may_not_list(self) -> None:
        self.seen_as = {"volumes": ProbeResult.failed(Failure("kubernetes.denied", "forbidden"))}

    def volume(self, name: str, **fields: Any) -> None:
        """Let a volume hold other data; without fields, remove it."""
        if fields:
            self.disks[name] = replace(self.disks[name] or FakeData(), **fields)
        else:
            del self.set.volumes[name]

    def name(self, *volumes: str, roll_back: bool = False) -> None:
        self.ask("reserve", volumes=volumes, roll_back=roll_back)

    def _come_up(self, node: FakeNode) -> None:
        self.cluster[node.name].start()
        self.member(node.name, revision=node.data and node.data.revision)

    def get(self, path: str) -> Document:
        *_, kind, name = path.split("/")
        objects = {"statefulsets": {"etcd": self.set.document}, "persistentvolumes": self.set.volumes}
        if (found := objects.get(kind, self.set.claims).get(name)) is None:
            raise ResourceMissing(path)
        found["metadata"]["resourceVersion"] = "1"
        return copy.deepcopy(found) | {"spec": {"accessModes": [], "capacity": {}} | found["spec"]}

    def pages(self, _: str) -> Iterator[Document]:
        yield {"items": []}

    def merge(self, path: str, change: Document) -> Document:
        def merged(old: Any, new: Any) -> Any:
            if not isinstance(new, dict):
                return new
            both = {**old, **{key: merged(old.get(key, {}), value) for key, value in new.items()}}
            return {key: value for key, value in both.items() if value is not None}

        self._change()
        self.set.volumes[path.rpartition("/")[2]] = found = merged(self.get(path), change)
        return dict(found)

    def delete(self, path: str, *, uid: str) -> None:
        self._change()
        claim = self.set.claims.pop(path.rpartition("/")[2])
        node, volume = self.plane.node(claim["metadata"]["name"][5:]), claim["spec"]["volumeName"]
        assert (uid, node.is_running) == (claim["metadata"]["uid"], False)
        assert self.set.volumes[volume]["spec"]["persistentVolumeReclaimPolicy"] == "Retain"
        self.disks[volume], node.data = node.data, None

    def create(self, _: str, claim: Document) -> None:
        self._change()
        name, volume = claim["metadata"]["name"], claim["spec"]["volumeName"]
        made, reference = self.set.metadata(name, days=0), self.set.volumes[volume]["spec"]["claimRef"]
        assert "uid" not in reference
        reference["uid"] = made["uid"] = self.tokens.token()
        self.set.claims[name] = {**claim, "metadata": made, "status": {"phase": "Bound"}}
        self.plane.node(name[5:]).data = self.disks[volume]

    def close(self) -> None: ...

    def _change(self) -> None:
        self.changes_left -= 1
        if self.changes_left == -1:
            raise ApiUnreachable("cut off")

    @property
    def bound(self) -> str:
        return " ".join(claim["spec"]["volumeName"] for _, claim in sorted(self.set.claims.items()))

    @property
    def given_up(self) -> str:
        return " ".join(
            n for n, each in self.set.volumes.items() if ABANDONED_ANNOTATION in each["metadata"].get("annotations", ())
        )

    @property
    def acting(self) -> RecoveryPorts:
        root, api = self.directory / "recoveries", StatefulSetApi(self, "etcd")  # type: ignore[arg-type]
        journal, places = DirectoryJournal(root), LocalWorkDirectories(root)
        ports = RecoveryPorts(self.ports, self.admins, self.clock.advance, journal, places, self.plane)
        return replace(ports, volumes=lambda: StatefulSetVolumes(api), without_store=True)

    def run(self) -> None:
        self.made = self.plan()
        run_plan(self.made, self.acting, by="me", read_facts=lambda: self.made.facts)

    def resume(self) -> None:
        resume_recovery(self.made.recovery_id, self.acting, by="me", read_facts=lambda: self.made.facts)

    def abort(self) -> None:
        abort_recovery(self.made.recovery_id, self.acting, by="me")


ONE, EMPTY_CLUSTER = "held, etcd-1 wiped: ", "save; lose 0 1 2 serving=52"
TWICE, ALL = "lose 1 hours_ago=0.15; lose 1 to=newer", "etcd-0 etcd-1 etcd-2"
ADVICE = {
    "the volume goes before a replacement": Row(
        "lose 1",
        f"{ONE}reserve etcd-1",
        {
            "steps": "preflight, stop-etcd etcd-1, bind-volume etcd-1, check-volumes, start-etcd etcd-1, "
            "await-cluster, verify..."
        },
    ),
    "a command for a person names namespace and pod": Row(
        "plane.platform=pods; silence etcd-1",
        more={"start.effects.0.effect": "...manually:\n  kubectl -n shop delete pod etcd-1"},
    ),
    "before a survivor": Row(
        "save; lose 0 1",
        "lost, ...: reserve etcd-0,etcd-1",
        {"rebuild.reasons.0": "newer data may be on pv-0, pv-1..."},
    ),
    "one of three is bound and not started": Row(
        "save; lose 0 1 2; volume pv-0; volume pv-1", "...: reserve etcd-2", {"steps": Lacks("start-etcd")}
    ),
    "an empty cluster is given up on a word": Row(
        EMPTY_CLUSTER,
        "held, dispute: no advice",
        {"commands.0": "--method reserve --roll-back", "ways.0.loss.revisions": 51},
    ),
    "without a store it is not left alone": Row(
        "lose 0 1 2 serving=52",
        "held: no advice",
        {"reserve.reasons": f"...pv-0 pv-1 pv-2 {ABANDONED_ANNOTATION}=by-hand"},
    ),
    "its member without a volume must not vote": Row(
        f"{EMPTY_CLUSTER}; volume pv-2; name roll_back=True",
        more={
            "steps": f"preflight, stop-etcd {ALL}, set-data-aside etcd-2...start-etcd etcd-0 etcd-1,...",
            "still_out": "etcd-2...",
        },
    ),
    "a survivor that followed it starts last": Row(
        "save; lose 0 1 serving=52; stop etcd-2; name roll_back=True",
        more={
            "steps": f"preflight, stop-etcd {ALL}...start-etcd etcd-0 etcd-1, await-cluster, start-etcd etcd-2, "
            "await-cluster..."
        },
    ),
    "members that were replaced one by one did not begin anew": Row(
        """lose 0 1 2 serving=2000; launch all "settings={'initial-cluster': 'a=b'}" """, "held: nothing"
    ),
    "nor did a restored cluster": Row("lose 0 1 2 serving=2000000", "held: nothing", {"possible": "nothing"}),
    "one that was saved days later is meant": Row("lose 0 1 2 serving=1000 hours_ago=99; save", "held: nothing"),
    "a member that went on elsewhere does not go back": Row(
        "lose 1 serving=1000; name pv-1",
        "held: nothing",
        {"reserve.obstacle": "...discard the writes on the new volume"},
    ),
    "of two volumes a person names one": Row(
        TWICE, f"{ONE}replace etcd-1", {"reserve.because": "...new-1...pv-1...", "reserve.needs": "--volume new-1"}
    ),
    "the one that was saved is offered": Row(f"save; {TWICE}", more={"reserve.needs": "--volume pv-1"}),
    "and not both": Row(
        f"{TWICE}; name pv-1 new-1",
        more={"refusal": "...also belongs to PVC data-etcd-1. Specify only one volume for each PVC"},
    ),
    "one that is not there": Row(
        "lose 1; name pv-9", more={"refusal": "...pv-9 is not a Released volume...available: pv-1 (released..."}
    ),
    "one from before the others' claims": Row(
        "lose 1 hours_ago=999",
        f"{ONE}replace etcd-1",
        {"reserve.because": "...earlier installation. It was released at...before..."},
    ),
    "one with a lost volume after it": Row(
        "lose 0 1 hours_ago=9; lose 0 1 to=newer; volume new-0; volume new-1",
        "lost, ...: no advice",
        {"reserve.because": "...may have used another volume after that release..."},
    ),
    "a set that is gone is left to a person": Row(
        "delete_namespace; name pv-0 pv-1 pv-2", more={"steps": "reserve-volume, give-up-volumes"}
    ),
    "no restore as if there were none": Row(
        "save; lose 0 1 2; may_not_list",
        "lost, all wiped: no advice",
        {"refusal.next_step": "...--snapshot S1...kubectl get persistentvolumes...kubectl create clusterrole..."},
    ),
    "a restore marks what it goes without": Row(
        "save; lose 0 1 2; ask restore", more={"give-up-volumes.volumes": "pv-0 pv-1 pv-2"}
    ),
}


@rows("row", ADVICE)
def test_volumes_are_advised(row: Row) -> None:
    row.check(VolumeWorld())


def test_other_platforms_have_no_such_option_unless_it_is_asked_for() -> None:
    Row("wipe cp2", more={"plan.refused.way": Lacks("reserve")}).check()
    Row("wipe cp2; ask reserve", more={"refusal": "...StatefulSet..."}).check()


UNFIT = {
    "empty": ("lose 1; volume pv-1 is_unused=True", "pv-1", "has no data"),
    "damaged": ("lose 1; volume pv-1 has_wal=False", "pv-1", "is damaged"),
    "of another cluster": ("lose 1; volume pv-1 cluster_id=0xDD", "pv-1", "from etcd cluster dd"),
    "of a member that was replaced": (
        "lose 1; volume pv-1 member_id=0xEE",
        "pv-1",
        "member ee, which has since been removed",
    ),
    "of an earlier installation": (
        "lose 1; volume pv-1 revision=7000",
        "pv-1",
        r"has writes that the cluster \(revision \d+\) does not have",
    ),
    "behind the store": ("save revision=5000; lose 0 1 2", "pv-0 pv-1 pv-2", r"backups in the store \(revision 5000\)"),
}


@rows("orders, unfit, why", UNFIT)
def test_unfit_volume_is_not_started_nor_advised_again(tmp_path: Path, orders: str, unfit: str, why: str) -> None:
    world = bend(
        VolumeWorld(tmp_path), f"database_lists etcd-0; database_lists etcd-1; database_lists etcd-2; {orders}"
    )
    before = world.bound

    with pytest.raises(StepFailed, match=why):
        world.run()
    world.abort()

    assert not any("start_etcd" in node.calls for node in world.plane.nodes)
    assert (world.bound, world.given_up) == (before, unfit)
    assert "is marked as abandoned" in Look(world).at("reserve.obstacle")


@pytest.mark.slow
@pytest.mark.parametrize("changes", range(6))
@pytest.mark.parametrize(("then", "bound", "given_up"), [("resume", "pv-1", "new-1"), ("abort", "new-1", "")])
def test_run_that_is_cut_off_goes_on_or_back(
    tmp_path: Path, changes: int, then: str, bound: str, given_up: str
) -> None:
    world = bend(VolumeWorld(tmp_path), f"lose 1; changes_left={changes}")
    with suppress(StepFailed):
        world.run()

    bend(world, then)

    assert (world.bound, world.given_up) == (f"pv-0 {bound} pv-2", given_up)
    assert Look(world).summary == ("held: nothing" if given_up else f"{ONE}reserve etcd-1")
