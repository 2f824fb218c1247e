"""The utility pod: running scripts, access to volumes, and the preflight checks of a recovery."""

from __future__ import annotations

import shutil
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from etcd_dr.adapters.context import CancellationSwitch
from etcd_dr.adapters.kubernetes import stream
from etcd_dr.adapters.pods import utility_pod
from etcd_dr.adapters.pods.control_plane import PodNode, StatefulSetControlPlane
from etcd_dr.adapters.pods.scheduling_gate import SchedulingGate
from etcd_dr.adapters.pods.selinux import SelinuxLevels
from etcd_dr.config.connections import PodsSection
from etcd_dr.errors import NodeDenied, NodeError, NodeFault
from etcd_dr.hints import hint_commands
from fakes.pod_api import PodApi

DEADLINE = 120
ETCD_LEVEL = "s0:c11,c22"
RANDOM_PROCESS = "system_u:system_r:container_t:s0:c5,c6"
ETCD_VOLUME = f"system_u:object_r:container_file_t:{ETCD_LEVEL}"


@pytest.fixture
def api(tmp_path: Path) -> Iterator[PodApi]:
    with PodApi(tmp_path) as server:
        yield server


@pytest.fixture
def node(api: PodApi) -> Iterator[PodNode]:
    with closing(
        StatefulSetControlPlane(api.client(), PodsSection(statefulset="shop/etcd"), CancellationSwitch())
    ) as pods:
        yield pods.nodes[1]


@pytest.fixture
def selinux(monkeypatch: pytest.MonkeyPatch) -> Callable[[str], None]:
    """Return a function that makes utility pods report a random level, and the given context for the volume."""

    def enforce(volume_context: str) -> None:
        monkeypatch.setattr(utility_pod, "READ_CONTEXTS", f"echo {RANDOM_PROCESS}; echo '{volume_context}'")

    return enforce


def is_read_only(pod: Any) -> bool:
    return pod["spec"]["volumes"][0]["persistentVolumeClaim"]["readOnly"]


def level_of(pod: Any) -> str | None:
    return pod["spec"]["containers"][0]["securityContext"].get("seLinuxOptions", {}).get("level")


def stop_member(api: PodApi) -> None:
    api.documents.block_scheduling()
    api.documents.make_pod("etcd-1")


@pytest.mark.parametrize("shell", ["dash", "bash", "busybox"])
def test_long_script_and_unusual_arguments_arrive_unchanged(
    api: PodApi, node: PodNode, stock_program: Callable[[str], Path], shell: str
) -> None:
    program = stock_program(shell) if shell == "busybox" else shutil.which(shell)
    if program is None:
        pytest.skip(f"{shell} is not installed")
    (api.programs / "sh").symlink_to(program)
    arguments = ["", "a b", "it's", '"$(false)"', "a\\nb\\c\\", "line\n\n", "%s", "größe", "/long" * 4000]
    script = "# padding\n" * 2000 + "printf '%s|' \"$@\"; cat"
    data = bytes(range(256)) * 8

    result = node.utility_shell.run(script, *arguments, deadline=DEADLINE, feed=lambda write: write(data))

    assert result.output == "".join(f"{argument}|" for argument in arguments).encode() + data


def test_stream_is_pinged_while_a_script_produces_no_output(
    api: PodApi, node: PodNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(stream, "PING_SECONDS", 0.01)
    started = api.volume / "started"
    pinged = api.volume / "pinged"
    api.on_ping = lambda: started.exists() and pinged.touch()
    script = ': > "$1"; until [ -e "$2" ]; do pause 0.01; done; echo finished'

    result = node.utility_shell.run(script, str(started), str(pinged), deadline=DEADLINE)

    assert result.output == b"finished\n"


@pytest.mark.parametrize("inspection", [PodNode.inspect, PodNode.examine, PodNode.read_disk_space])
def test_inspection_mounts_the_pvc_read_only(api: PodApi, node: PodNode, inspection: Callable[..., object]) -> None:
    inspection(node, deadline=DEADLINE)

    assert [is_read_only(pod) for pod in api.created] == [True]


def test_inspection_stays_read_only_after_a_recovery_step_that_does_not_write(api: PodApi, node: PodNode) -> None:
    node.restore_launch_settings(recovery_id="r1", deadline=DEADLINE)

    node.inspect(deadline=DEADLINE)

    assert [is_read_only(pod) for pod in api.created] == [True]


def test_inspection_adopts_the_level_of_the_volume(api: PodApi, node: PodNode, selinux: Callable[[str], None]) -> None:
    selinux(ETCD_VOLUME)

    node.inspect(deadline=DEADLINE)

    assert [(is_read_only(pod), level_of(pod)) for pod in api.created] == [(True, None), (True, ETCD_LEVEL)]
    assert len(api.utility_pods) == 1


def test_etcd_that_exits_while_the_utility_pod_starts_is_not_reported_as_running(api: PodApi, node: PodNode) -> None:
    def crash_and_admit(_: Any) -> bool:
        api.documents.make_pod("etcd-1", terminated={"reason": "Error"})
        return True

    api.admits = crash_and_admit

    assert node.inspect(deadline=DEADLINE).is_running is False


def test_data_is_unknown_if_reading_is_denied(api: PodApi, node: PodNode) -> None:
    api.install("stat", "echo 'stat: cannot statx: Permission denied' >&2; exit 1")

    report = node.inspect(deadline=DEADLINE)

    assert report.data is None
    assert "Permission denied" in report.unknown_reason


@pytest.mark.parametrize("status", [400, 403, 414, 502])
def test_data_is_unknown_and_not_damaged_if_exec_is_rejected(api: PodApi, node: PodNode, status: int) -> None:
    api.exec_status = status

    report = node.inspect(deadline=DEADLINE)

    assert report.data is None
    assert str(status) in report.unknown_reason


def test_data_is_unknown_and_not_damaged_if_standard_input_is_dropped(api: PodApi, node: PodNode) -> None:
    api.filter_input = lambda _: b""

    report = node.inspect(deadline=DEADLINE)

    assert report.data is None
    assert "standard input" in report.unknown_reason


def test_writing_next_to_a_running_etcd_uses_the_level_of_the_volume(
    api: PodApi, node: PodNode, selinux: Callable[[str], None]
) -> None:
    selinux(ETCD_VOLUME)

    node.put_file(f"{api.volume}/file", b"content", mode=0o600, deadline=DEADLINE)

    assert [level_of(pod) for pod in api.created if not is_read_only(pod)] == [ETCD_LEVEL]


@pytest.mark.parametrize("volume_context", ["?", ETCD_VOLUME], ids=["level is unreadable", "level is not admitted"])
def test_nothing_is_written_next_to_a_running_etcd_without_its_level(
    api: PodApi, node: PodNode, selinux: Callable[[str], None], volume_context: str
) -> None:
    selinux(volume_context)
    api.admits = lambda pod: level_of(pod) != ETCD_LEVEL

    with pytest.raises(NodeError):
        node.put_file(f"{api.volume}/file", b"content", mode=0o600, deadline=DEADLINE)

    assert all(is_read_only(pod) for pod in api.created)


def test_writing_pod_shares_its_level_with_the_fetch_job_and_with_a_resumed_recovery(
    api: PodApi, node: PodNode
) -> None:
    stop_member(api)

    node.set_data_aside(recovery_id="r1", deadline=DEADLINE)
    job_template = node.utility_shell.job_pod_template()
    node.close()
    node.set_data_aside(recovery_id="r1", deadline=DEADLINE)

    first, resumed = api.created
    assert not is_read_only(first)
    assert level_of(first) is not None
    assert level_of(first) == level_of(job_template) == level_of(resumed)


def test_configured_level_is_kept(api: PodApi, node: PodNode) -> None:
    api.documents.template["spec"]["securityContext"] = {"seLinuxOptions": {"level": ETCD_LEVEL}}
    stop_member(api)

    node.set_data_aside(recovery_id="r1", deadline=DEADLINE)

    assert [level_of(pod) for pod in api.created] == [ETCD_LEVEL]


def test_stopped_member_is_recovered_if_admission_allows_no_level(api: PodApi, node: PodNode) -> None:
    api.admits = lambda pod: level_of(pod) is None
    stop_member(api)

    node.set_data_aside(recovery_id="r1", deadline=DEADLINE)

    assert [(is_read_only(pod), level_of(pod)) for pod in api.created] == [(False, None)]


@pytest.mark.parametrize(
    ("output", "required"),
    [
        (f"{RANDOM_PROCESS}\n{ETCD_VOLUME}\n", ETCD_LEVEL),
        (f"{RANDOM_PROCESS}\nsystem_u:object_r:nfs_t:s0\n{ETCD_VOLUME}\n", ETCD_LEVEL),
        (f"{RANDOM_PROCESS}\nsystem_u:object_r:container_file_t:s0\n", ""),
        (f"cri-containerd.apparmor.d (enforce)\n{ETCD_VOLUME}\n", ""),
        ("\n?\n", ""),
        ("", ""),
    ],
)
def test_only_a_private_volume_on_an_selinux_node_requires_a_level(output: str, required: str) -> None:
    assert SelinuxLevels.parse(output.encode()).required == required


@pytest.mark.parametrize("has_pvc", [True, False])
def test_preflight_fails_if_streamed_data_is_truncated(api: PodApi, node: PodNode, has_pvc: bool) -> None:
    api.filter_input = lambda data: data[:30_000]
    if not has_pvc:
        api.documents.delete_claim("etcd-1")

    with pytest.raises(NodeError, match="was incomplete or corrupted"):
        node.read_disk_space(deadline=DEADLINE)


def test_preflight_of_a_member_without_a_pvc_uses_a_temporary_pod_without_volumes(api: PodApi, node: PodNode) -> None:
    api.documents.delete_claim("etcd-1")

    disk = node.read_disk_space(deadline=DEADLINE)

    assert disk is None
    assert [pod["spec"]["volumes"] for pod in api.created] == [[]]
    assert api.utility_pods == {}


@pytest.mark.parametrize("has_pvc", [True, False])
def test_preflight_fails_if_the_members_need_a_port_forward_that_is_denied(api: PodApi, has_pvc: bool) -> None:
    if not has_pvc:
        api.documents.delete_claim("etcd-1")
    with closing(
        StatefulSetControlPlane(api.client(), PodsSection(statefulset="shop/etcd"), CancellationSwitch())
    ) as pods:
        pods.uses_port_forward = lambda: True
        pods.nodes[1].read_disk_space(deadline=DEADLINE)
        api.forbidden_kinds.add("portforward")

        with pytest.raises(NodeDenied, match="portforward"):
            pods.nodes[1].read_disk_space(deadline=DEADLINE)


def test_preflight_needs_no_port_forward_if_the_members_are_reached_directly(api: PodApi, node: PodNode) -> None:
    api.forbidden_kinds.add("portforward")

    assert node.read_disk_space(deadline=DEADLINE).free_bytes > 0


def test_inspection_reports_the_liveness_probe_of_the_running_pod(api: PodApi, node: PodNode) -> None:
    probe = {"httpGet": {"path": "/livez", "port": 8080}, "failureThreshold": 5}
    api.documents.pods["etcd-1"]["spec"]["containers"][0]["livenessProbe"] = probe

    assert node.inspect(deadline=DEADLINE).etcd.liveness_seconds == 50


def test_force_deletion_is_suggested_for_a_pod_that_does_not_terminate(api: PodApi) -> None:
    api.documents.block_scheduling()
    api.documents.pods["etcd-1"]["metadata"]["deletionTimestamp"] = "2026-08-20T03:00:00Z"

    with closing(api.client()) as client, pytest.raises(NodeFault) as raised:
        SchedulingGate(client, CancellationSwitch()).stop("etcd-1", until=0)

    assert raised.value.context["reason"] == "deadline"
    assert hint_commands(raised.value.next_step) == ["kubectl -n shop delete pod etcd-1 --force"]
