"""The snapshot that ends a recovery does not report the files of machines that the user has declared lost."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from builders.recovery import RecoveryHarness
from etcd_dr.config.cluster import ControlPlaneFilesSection
from etcd_dr.config.connections import ControlPlaneSection
from etcd_dr.config.target import Target
from etcd_dr.domain.recovery.assessment import UserDeclaration
from etcd_dr.domain.snapshots.control_plane_files import ControlPlaneFileLimits
from etcd_dr.wiring import backups
from etcd_dr.wiring.platforms import platform_wiring
from fakes.control_plane import FakeControlPlane


@pytest.mark.parametrize("platform", ["static-pod", "systemd"])
@pytest.mark.parametrize(
    ("declarations", "nodes"),
    [
        pytest.param({"cp2": UserDeclaration.LOST, "m3": UserDeclaration.LOST}, {"cp1"}, id="by node and by member"),
        pytest.param({"cp2": UserDeclaration.INTACT}, {"cp1", "cp2", "cp3"}, id="intact"),
    ],
)
def test_files_are_expected_only_from_the_remaining_nodes(
    recovery: RecoveryHarness,
    monkeypatch: pytest.MonkeyPatch,
    platform: str,
    declarations: dict[str, UserDeclaration],
    nodes: set[str],
) -> None:
    section = {"platform": platform, "nodes": [{"name": name} for name in ("cp1", "cp2", "cp3")]}
    configured = Target(
        control_plane=ControlPlaneSection.model_validate(section),
        control_plane_files=ControlPlaneFilesSection(node_files=("/etc/absent",)),
    )
    session = SimpleNamespace(target=configured, stores=None, control_plane=None)
    plan = recovery.plan.model_copy(update={"statements": declarations})
    monkeypatch.setattr(
        backups,
        "open_control_plane",
        lambda target, _: FakeControlPlane.of(*(node.name for node in target.control_plane.nodes)),
    )

    target = platform_wiring(platform).target_for_plan(session, plan)
    source = backups.node_file_source(target, recovery.context)
    gathered = source.gather(limits=ControlPlaneFileLimits(), cancellation=recovery.context.cancellation)

    assert {file.name.partition("/")[0] for file in gathered.missing} == nodes
