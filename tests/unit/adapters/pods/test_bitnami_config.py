"""The configuration file that Bitnami's start script passes to etcd."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from etcd_dr.adapters.context import CancellationSwitch
from etcd_dr.adapters.pods.control_plane import PodNode, StatefulSetControlPlane
from etcd_dr.config.connections import PodsSection
from fakes.pod_api import PodApi

DEADLINE = 120
DIRECTORY = "/opt/bitnami/etcd/conf/"
FILE = f"{DIRECTORY}etcd.yaml"


@pytest.fixture
def api(tmp_path: Path) -> Iterator[PodApi]:
    """Serve a Bitnami StatefulSet with the ConfigMap `settings` mounted in the configuration directory."""
    with PodApi(tmp_path) as server:
        container = server.documents.container
        del container["command"]
        container["env"] = [
            {"name": "ETCD_ON_K8S", "value": "yes"},
            {"name": "ETCD_DATA_DIR", "value": f"{server.volume}/from-variable"},
        ]
        container["volumeMounts"].append({"name": "configuration", "mountPath": DIRECTORY})
        server.documents.template["spec"]["volumes"] = [{"name": "configuration", "configMap": {"name": "settings"}}]
        server.config_maps["settings"] = {
            "etcd.yaml": f"data-dir: {server.volume}/from-file\nquota-backend-bytes: 8000"
        }
        yield server


@pytest.fixture
def pods(api: PodApi) -> Iterator[StatefulSetControlPlane]:
    with closing(
        StatefulSetControlPlane(api.client(), PodsSection(statefulset="shop/etcd"), CancellationSwitch())
    ) as control_plane:
        yield control_plane


@pytest.fixture
def node(pods: StatefulSetControlPlane) -> PodNode:
    return pods.nodes[1]


def test_file_overrides_the_variables(api: PodApi, node: PodNode) -> None:
    launch = node.inspect(deadline=DEADLINE).etcd

    assert launch.config_file == FILE
    assert launch.data_dir == f"{api.volume}/from-file"
    assert launch.settings["quota-backend-bytes"] == "8000"


def test_file_can_be_a_single_key_with_another_name(api: PodApi, node: PodNode) -> None:
    api.config_maps["settings"] = {"custom": api.config_maps["settings"]["etcd.yaml"]}
    api.documents.container["volumeMounts"][1] |= {"mountPath": FILE, "subPath": "custom"}

    assert node.inspect(deadline=DEADLINE).etcd.data_dir == f"{api.volume}/from-file"


def test_file_that_the_script_does_not_read_is_ignored(api: PodApi, node: PodNode) -> None:
    api.config_maps["settings"] = {"etcd.conf.yml": api.config_maps["settings"]["etcd.yaml"]}

    launch = node.inspect(deadline=DEADLINE).etcd

    assert launch.config_file == ""
    assert launch.data_dir == f"{api.volume}/from-variable"


def test_variables_apply_if_the_config_map_is_forbidden_and_the_utility_pod_finds_no_file(
    api: PodApi, node: PodNode
) -> None:
    api.forbidden_kinds = {"configmaps"}

    launch = node.inspect(deadline=DEADLINE).etcd

    assert launch.config_file == ""
    assert launch.data_dir == f"{api.volume}/from-variable"
    assert len(api.created) == 1


def test_file_is_read_for_a_member_whose_pvc_is_lost(api: PodApi, node: PodNode) -> None:
    api.documents.delete_claim("etcd-1")

    report = node.inspect(deadline=DEADLINE)

    assert report.data.directory == f"{api.volume}/from-file"
    assert report.data.exists is False


@pytest.mark.parametrize(
    ("key", "command"), [("etcd.yaml", ["etcd", f"--config-file={FILE}"]), ("etcd.conf.yml", ["etcd"])]
)
def test_recovery_starts_etcd_with_the_flags_of_the_script(
    api: PodApi,
    pods: StatefulSetControlPlane,
    node: PodNode,
    monkeypatch: pytest.MonkeyPatch,
    key: str,
    command: list[str],
) -> None:
    api.config_maps["settings"] = {key: api.config_maps["settings"]["etcd.yaml"]}
    api.documents.block_scheduling()
    api.documents.make_pod("etcd-1")
    changes = []
    monkeypatch.setattr(pods.gate, "hold", lambda **_: pods.api.statefulset())
    monkeypatch.setattr(pods.gate, "recreate", lambda _, changed, **__: changes.append(changed))
    monkeypatch.setattr(pods.gate, "start", lambda *_, **__: None)

    node.start_etcd(recovery_id="r1", deadline=DEADLINE)

    assert changes == [{"command": command}]
