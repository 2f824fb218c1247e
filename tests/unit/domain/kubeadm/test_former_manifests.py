"""The choice of the manifests that undo an upgrade on one node."""

from __future__ import annotations

from datetime import timedelta
from itertools import combinations
from pathlib import PurePosixPath

import pytest
import yaml

from builders.kubeadm_files import as_control_plane_files
from builders.upgrade import ETCD, NEW, OLD, SCHEDULER, manifests
from etcd_dr.domain.kubeadm.former_manifests import choose_manifests
from etcd_dr.domain.nodes.installation import Installation, UpgradeBackup
from etcd_dr.domain.objects.body import ObjectBody
from etcd_dr.domain.objects.components import ClusterComponents, MirrorPod
from etcd_dr.domain.recovery.checks.restored_control_plane import RestoredControlPlane
from etcd_dr.errors import NothingPossible
from fakes.clock import START_TIME

ORIGINAL = manifests("cp2", OLD)
UPGRADED = manifests("cp2", NEW)
OTHER_NODE = manifests("cp1", OLD)


def backups(files: dict[str, bytes], *, hours: int = 1) -> list[UpgradeBackup]:
    saved_at = START_TIME + timedelta(hours=hours)
    return [UpgradeBackup(f"/backup-{hours}/{PurePosixPath(path).name}", saved_at, files[path]) for path in files]


def mirror_pods(node: str, files: dict[str, bytes]) -> list[MirrorPod]:
    return [
        MirrorPod(PurePosixPath(path).stem, node, ObjectBody(yaml.safe_load(files[path])["spec"])) for path in files
    ]


def choose(current: dict[str, bytes], *, saved=(), stored=(), pods=()) -> dict[str, bytes]:
    restored = RestoredControlPlane(START_TIME, (OLD,), ("3.5",), ClusterComponents(pods=list(pods)), stored)
    chosen = choose_manifests("ssh-alias", list(current), Installation(current, saved), restored)
    assert {path for path in chosen if chosen[path].source} == {p for p in chosen if chosen[p].body != current[p]}
    return {path: manifest.body for path, manifest in chosen.items()}


def edited(files: dict[str, bytes], old: bytes, new: bytes) -> dict[str, bytes]:
    return {path: body.replace(old, new) for path, body in files.items()}


SOURCES = {
    "backup": {"saved": backups(ORIGINAL), "stored": as_control_plane_files(OTHER_NODE)},
    "files": {"stored": [*as_control_plane_files(OTHER_NODE, "a"), *as_control_plane_files(ORIGINAL)]},
    "mirror": {
        "stored": as_control_plane_files(OTHER_NODE),
        "pods": mirror_pods("cp1", OTHER_NODE) + mirror_pods("cp2", ORIGINAL),
    },
}


@pytest.mark.parametrize("source", SOURCES)
@pytest.mark.parametrize("upgraded", [paths for size in range(5) for paths in combinations(ORIGINAL, size)])
def test_node_gets_its_own_manifests_wherever_the_upgrade_stopped(source: str, upgraded: tuple[str, ...]) -> None:
    current = ORIGINAL | {path: UPGRADED[path] for path in upgraded}

    assert choose(current, **SOURCES[source]) == ORIGINAL


@pytest.mark.parametrize("source", SOURCES)
def test_keeps_the_data_directory_of_a_manual_restore(source: str) -> None:
    current = manifests("cp2", NEW, data_dir="/var/lib/restored")

    assert choose(current, **SOURCES[source]) == manifests("cp2", OLD, data_dir="/var/lib/restored")


@pytest.mark.parametrize("source", SOURCES)
def test_node_that_was_not_upgraded_keeps_its_recent_edits(source: str) -> None:
    current = edited(ORIGINAL, b"cp2.conf", b"recent.conf")

    assert choose(current, **SOURCES[source]) == current


def test_uses_the_newest_backup_of_the_old_version_after_several_attempts() -> None:
    second_attempt = edited(ORIGINAL, b"cp2.conf", b"recent.conf")
    saved = backups(UPGRADED, hours=3) + backups(second_attempt, hours=2) + backups(ORIGINAL)

    assert choose(UPGRADED, saved=saved, stored=as_control_plane_files(ORIGINAL)) == second_attempt


def test_ignores_a_backup_from_before_the_snapshot() -> None:
    saved = backups(edited(ORIGINAL, b"cp2.conf", b"obsolete.conf"), hours=-1)

    assert choose(UPGRADED, saved=saved, stored=as_control_plane_files(ORIGINAL)) == ORIGINAL


def test_replaces_a_manifest_in_which_a_user_has_changed_only_the_image() -> None:
    assert choose(edited(UPGRADED, b"3.6.5", b"3.5.21"), saved=backups(ORIGINAL)) == ORIGINAL


def test_does_not_bring_back_force_new_cluster() -> None:
    saved = backups(edited(ORIGINAL, b"- --name=cp2", b"- --name=cp2\n    - --force-new-cluster"))

    assert choose(UPGRADED, saved=saved) == ORIGINAL


def test_node_that_joined_later_gets_the_settings_of_another_node_with_its_own_identity() -> None:
    assert choose(UPGRADED, stored=as_control_plane_files(OTHER_NODE)) == ORIGINAL | {SCHEDULER: OTHER_NODE[SCHEDULER]}


@pytest.mark.parametrize("body", [b"", b"[oops", UPGRADED[ETCD]])
def test_fails_if_no_source_has_a_usable_manifest(body: bytes) -> None:
    with pytest.raises(NothingPossible, match="old etcd"):
        choose(UPGRADED, saved=backups(ORIGINAL | {ETCD: body}))


def test_fails_if_a_wrapper_starts_a_component() -> None:
    with pytest.raises(NothingPossible, match="directly"):
        choose(edited(UPGRADED, b"- kube-scheduler", b"- wrapper"), saved=backups(ORIGINAL))
