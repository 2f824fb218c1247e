"""The contract between shared code and every platform. test_control_plane.py covers the node operations."""

from __future__ import annotations

import re
from pathlib import Path
from typing import get_args

import pytest

import etcd_dr
from etcd_dr.cli.platforms import platform_cli
from etcd_dr.domain.nodes.advice import PlatformAdvice
from etcd_dr.domain.platforms import (
    KUBEADM,
    PLAIN_ETCD,
    PLATFORMS,
    TALOS,
    PlatformName,
    get_platform,
    platform_of_source,
)
from etcd_dr.errors import UnsupportedFormat
from etcd_dr.wiring.platforms import platform_wiring
from etcd_dr.workflows.platforms import platform_steps

SOURCE = Path(etcd_dr.__file__).parent
ARCHITECTURE = Path(__file__).parents[2] / "docs/architecture.md"
GUIDE = Path(__file__).parents[2] / "docs/development/add-a-platform.md"


def parts_of(name: str) -> list[object]:
    platform = get_platform(name)
    return [
        platform.advice,
        platform.backups,
        platform.findings,
        platform.inspection,
        platform.planning,
        platform.checks,
        platform.reporting,
        platform_steps(name),
        platform_wiring(name),
        platform_cli(name),
    ]


def test_table_has_every_name() -> None:
    assert set(PLATFORMS) == set(get_args(PlatformName))


@pytest.mark.parametrize("name", PLATFORMS)
def test_parts_are_complete_and_have_no_state(name: str) -> None:
    """A part that lacks a required method cannot be created. Each lookup creates a new object."""
    assert [part for part in parts_of(name) if vars(part)] == []


@pytest.mark.parametrize("name", sorted(set(PLATFORMS) - {PLAIN_ETCD.name}))
def test_platform_has_its_own_advice(name: str) -> None:
    assert type(get_platform(name).advice) is not PlatformAdvice


def test_kubespray_nodes_have_as_much_time_for_an_inspection_as_kubeadm_nodes() -> None:
    systemd = get_platform("systemd")

    assert systemd.inspection.inspection_timeout_seconds == KUBEADM.inspection.inspection_timeout_seconds


@pytest.mark.parametrize("look_up", [get_platform, platform_steps, platform_wiring, platform_cli])
def test_plan_of_an_unknown_platform_does_not_get_the_rules_of_another(look_up) -> None:
    with pytest.raises(UnsupportedFormat, match="k9s"):
        look_up("k9s")


@pytest.mark.parametrize(("source", "platform"), [("talos", TALOS), ("openshift", PLAIN_ETCD), ("import", PLAIN_ETCD)])
def test_snapshot_from_any_source_has_a_platform(source: str, platform: object) -> None:
    assert platform_of_source(source) is platform


def test_only_commands_are_imported_by_name() -> None:
    """Neither an editor nor import-linter can follow such an import."""
    paths = [path for path in SOURCE.rglob("*.py") if re.search("import_module|__import__", path.read_text())]

    assert paths == [SOURCE / "cli/command.py"]


def test_documented_path_of_a_restore_exists() -> None:
    section = ARCHITECTURE.read_text().partition("## The path of a restore")[2].partition("\n## ")[0]
    rows = re.findall(r"^\| `([\w/]+\.py)` \| `(\w+)` \|", section, re.MULTILINE)

    missing = [row for row in rows if not re.search(rf"(def|class) {row[1]}\(", (SOURCE / row[0]).read_text())]

    assert rows[0] == ("workflows/recovery/restore.py", "restore_cluster")
    assert missing == []


def test_guide_lists_every_interface() -> None:
    interfaces = [
        next(base for base in reversed(type(part).__mro__) if base.__module__.startswith("etcd_dr."))
        for part in parts_of("talos")
    ]

    listed = re.findall(r"^\| `(\w+)` \| `([\w/]+)\.py` \|", GUIDE.read_text(), re.MULTILINE)

    assert dict(listed) == {
        interface.__name__: interface.__module__.removeprefix("etcd_dr.").replace(".", "/") for interface in interfaces
    }
