"""No Talos node is wiped for a recovery that was bound to fail.

Each plan shape is combined with each fatal condition on each node. The condition arises after planning, so that only
the steps can detect it. A plan can be saved and run later.
"""

from __future__ import annotations

import tarfile
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from io import BytesIO
from pathlib import Path

import pytest

from builders.environment import ALICE
from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.domain.recovery.candidate import PlanOptions, RecoveryMethod
from etcd_dr.domain.recovery.execution.journal import RecoveryState
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.talos import node_state as talos
from etcd_dr.errors import EtcdDrError, EtcdError, SnapshotDamaged
from etcd_dr.workflows.recovery.steps.handlers import step_handlers
from fakes.codec import decrypt
from model.talos_execution import TalosExecution
from model.talos_observation import SECRETS, etcd_spec, machine_config
from model.talos_order import CHECKS, IRREVERSIBLE, OTHERS
from model.truth import ADDRESSES, World

pytestmark = pytest.mark.usefixtures("cached_yaml")

_FIREWALL = """---
kind: NetworkRuleConfig
portSelector: {ports: [2380], protocol: tcp}
ingress: [{subnet: 192.0.2.0/24}]
"""


@dataclass(frozen=True)
class Shape:
    """A kind of plan. Each destroyed machine is replaced by a new machine."""

    method: RecoveryMethod
    members: tuple[str, ...]

    @property
    def world(self) -> World:
        world = World.of(self.members, "older", is_talos=True)
        return world.with_spares_for(name for name, machine in world.machines.items() if machine.is_destroyed)

    @property
    def receivers(self) -> list[str]:
        """The nodes that get new data."""
        is_replacement = self.method is RecoveryMethod.REPLACE
        machines = self.world.machines.items()
        kept = [name for name, m in machines if not m.is_destroyed and not (is_replacement and m.responds)]
        return [*kept, *sorted(self.world.spares)]

    def plan(self, cluster: TalosExecution) -> Plan:
        return cluster.assess(PlanOptions(self.method, allow_data_loss=True, no_bump=True)).plan


SHAPES = {
    "restore": Shape(RecoveryMethod.RESTORE, ("damaged database", "damaged database", "wiped")),
    "rebuild": Shape(RecoveryMethod.REBUILD, ("running", "wiped", "damaged database")),
    "rollback": Shape(RecoveryMethod.RESTORE, ("running",) * 3),
    "recreated cluster": Shape(RecoveryMethod.RESTORE, ("recreated",) * 3),
    "replacement": Shape(RecoveryMethod.REPLACE, ("running", "running", "damaged database")),
    "rebuild with new machines": Shape(RecoveryMethod.REBUILD, ("stopped", "destroyed", "destroyed")),
    "replacement with a new machine": Shape(RecoveryMethod.REPLACE, ("running", "running", "destroyed")),
}

Condition = Callable[[TalosExecution, str], object]


def set_config(config: str, cluster: TalosExecution, name: str) -> None:
    if cluster.node(name).is_blank:
        cluster.config_file = config
    cluster.node(name).publish(talos.MACHINE_CONFIG, "v1alpha1", config)


def publish(kind: talos.ResourceKind, resource: str, spec: object) -> Condition:
    return lambda cluster, name: cluster.node(name).publish(kind, resource, spec)


def change_etcd(**settings: object) -> Condition:
    return lambda cluster, name: cluster.node(name).publish(talos.ETCD_SPEC, "etcd", etcd_spec(name) | settings)


def change_node(**attributes: object) -> Condition:
    return lambda cluster, name: vars(cluster.node(name)).update(attributes)


def truncate_database(cluster: TalosExecution, name: str) -> None:
    cluster.node(name).files[talos.DATABASE_FILE] = [b"short read"]


def corrupt_snapshot(cluster: TalosExecution, _: str) -> None:
    key = cluster.layout.data(cluster.catalog.newest.id)
    cluster.store.put(key, cluster.store.body(key)[:-100] + b"x" * 100, if_absent=False)


CONFIG_CONDITIONS = {
    **{f"another {secret}": partial(set_config, machine_config(secret)) for secret in SECRETS},
    "firewall": partial(set_config, machine_config() + _FIREWALL),
}
ANY_NODE = CONFIG_CONDITIONS | {"unreachable": change_node(is_off=True)}
BLANK_NODE = {"rejected configuration": change_node(failures={"ApplyConfiguration": EtcdError("invalid")})}
CONFIGURED_NODE = {
    "no os:admin": change_node(roles=("os:operator",)),
    "type init": publish(talos.MACHINE_TYPE, "machine-type", "init"),
    "force-new-cluster": change_etcd(extraArgs={"force-new-cluster": "true"}),
}
RECEIVING_NODE = {
    "unsynchronized clock": publish(talos.TIME_STATUS, "node", {"synced": False}),
    "small disk": change_node(var_mount=talos.MountUsage("/var", 1 << 20, 1 << 20)),
    "older etcd": change_etcd(image="etcd:v3.4.37"),
}
WIPED_NODE = {"container": change_node(mode="container"), "truncated copy": truncate_database}
NEW_CLUSTER: dict[str, Condition] = {
    "no etcdutl": lambda cluster, _: cluster.restorer.versions.clear(),
    "etcdutl fails": lambda cluster, _: cluster.restorer.failures.append(SnapshotDamaged("invalid database")),
}
RESTORE: dict[str, Condition] = {
    "corrupt snapshot": corrupt_snapshot,
    **{f"another {s} everywhere": lambda cluster, _, s=s: cluster.set_secrets(replaced=(s,)) for s in SECRETS},
}


def fatal_conditions(shape: Shape) -> Iterator[tuple[dict[str, Condition], str]]:
    """Yield each group of conditions with each node on which it is fatal."""
    world = shape.world
    for name, machine in world.machines.items():
        if not machine.is_destroyed:
            yield ANY_NODE | CONFIGURED_NODE, name
        if name in shape.receivers:
            yield RECEIVING_NODE | (WIPED_NODE if machine.log else {}), name
    for name in sorted(world.spares):
        yield ANY_NODE | BLANK_NODE, name
        if shape.method is not RecoveryMethod.REPLACE:  # That plan removes the lost member, but wipes nothing.
            yield RECEIVING_NODE, name
    if shape.method is not RecoveryMethod.REPLACE:
        yield NEW_CLUSTER | (RESTORE if shape.method is RecoveryMethod.RESTORE else {}), ""


def cases() -> Iterator[object]:
    for title, shape in SHAPES.items():
        for conditions, node in fatal_conditions(shape):
            for label, condition in conditions.items():
                yield pytest.param(shape, condition, node, id=f"{title}-{label}-{node}")


def read_copied_databases(directory: Path, node: str) -> Iterator[bytes]:
    yield from (copy.read_bytes() for copy in directory.rglob(f"{node}/snap/db"))
    for copy in directory.rglob(f"{node}.tar.age"):
        with tarfile.open(fileobj=BytesIO(decrypt(copy.read_bytes(), ALICE))) as archive:
            yield archive.extractfile("member/snap/db").read()


@pytest.mark.parametrize("shape", SHAPES.values(), ids=SHAPES)
def test_plan_succeeds_and_keeps_a_copy_of_the_wiped_data(shape: Shape, tmp_path: Path) -> None:
    cluster = TalosExecution(shape.world, tmp_path)
    files = {name: cluster.node(name).files.get(talos.DATABASE_FILE) for name in shape.receivers}
    databases = {name: contents for name, contents in files.items() if contents}

    outcome = cluster.run(shape.plan(cluster))

    assert outcome.state is RecoveryState.FINISHED
    assert cluster.nodes_that_received("Reset", "EtcdLeaveCluster") == databases.keys()
    for name, contents in databases.items():
        assert list(read_copied_databases(tmp_path, ADDRESSES[name])) == contents


def test_replaces_a_member_that_has_only_a_wal(tmp_path: Path) -> None:
    shape = SHAPES["replacement"]
    cluster = TalosExecution(shape.world, tmp_path)
    cluster.node("cp3").directories[f"{talos.DATA_DIRECTORY}/member/snap"] = ()

    assert cluster.run(shape.plan(cluster)).state is RecoveryState.FINISHED
    [copy] = tmp_path.rglob(f"{ADDRESSES['cp3']}.tar.age")
    with tarfile.open(fileobj=BytesIO(decrypt(copy.read_bytes(), ALICE))) as archive:
        assert any(name.endswith(".wal") for name in archive.getnames())


def test_waits_for_partitioned_members_without_changing_them(tmp_path: Path) -> None:
    partitioned = TalosExecution(World.of(("running", "partitioned", "destroyed"), "older", is_talos=True), tmp_path)
    healed = TalosExecution(World.of(("running", "running", "destroyed"), "older", is_talos=True), tmp_path)

    assert healed.run(partitioned.assess().plan).state is RecoveryState.FINISHED
    assert not healed.nodes_that_received("Reset", "Reboot")


@pytest.mark.suite("model")
@pytest.mark.parametrize(("shape", "condition", "node"), list(cases()))
def test_doomed_plan_wipes_nothing(shape: Shape, condition: Condition, node: str, tmp_path: Path) -> None:
    cluster = TalosExecution(shape.world, tmp_path)
    if node in shape.world.spares and condition in CONFIG_CONDITIONS.values():
        condition(cluster, node)  # After planning, the file's digest would reveal any change.
    plan = shape.plan(cluster)
    condition(cluster, node)

    with pytest.raises(EtcdDrError) as raised:
        cluster.run(plan)

    assert isinstance(raised.value.__cause__, EtcdDrError), "a step must reject the plan, and not crash"
    assert not cluster.nodes_that_received("Reset", "EtcdLeaveCluster", "Bootstrap", "EtcdRemoveMemberByID")


@pytest.mark.parametrize("title", ["restore", "rebuild", "replacement"])
@pytest.mark.parametrize("condition", RECEIVING_NODE.values(), ids=RECEIVING_NODE)
def test_plan_does_not_adapt_to_an_unsuitable_node(title: str, condition: Condition, tmp_path: Path) -> None:
    """The condition exists before planning, and the older etcdutl is installed too."""
    cluster = TalosExecution(SHAPES[title].world, tmp_path)
    cluster.restorer.versions.append(EtcdVersion(3, 4, 37))
    condition(cluster, "cp3")

    with pytest.raises(EtcdDrError):
        cluster.run(SHAPES[title].plan(cluster))

    assert not cluster.nodes_that_received("Reset", "EtcdLeaveCluster", "Bootstrap", "EtcdRemoveMemberByID")


def test_every_talos_step_is_classified() -> None:
    assert {
        step for step in step_handlers("talos") if step.__name__.startswith("Talos")
    } <= CHECKS | IRREVERSIBLE | OTHERS
