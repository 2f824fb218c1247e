"""The checks of blank machines read what a real kube-apiserver has encrypted with a KMS plugin."""

from __future__ import annotations

import shutil
import subprocess
import tempfile
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from types import SimpleNamespace

import pytest
from kubernetes.client import CoreV1Api

from builders.kubeadm_files import API_SERVER, api_server, kubeadm_node, kubeadm_settings
from etcd_dr.adapters.kubeadm import kms_client
from etcd_dr.adapters.kubeadm.kms_plugin import query_plugin
from etcd_dr.adapters.kubernetes.encryption import read_keys
from etcd_dr.adapters.nodes.script_files import load_script
from etcd_dr.adapters.nodes.shell import LocalShell, NodeSession
from etcd_dr.domain.kubeadm.steps import CheckMachines, KubeadmMachine
from etcd_dr.errors import CheckFailed, RecoveryError
from etcd_dr.ports.kubeadm import KubeadmNode, MachineFile
from etcd_dr.workflows.kubeadm.access import as_control_plane_files, shared_files
from etcd_dr.workflows.kubeadm.cluster_reader import ClusterReader
from etcd_dr.workflows.kubeadm.kms_check import check_kms_plugins
from etcd_dr.workflows.kubeadm.reprovision_check import check_reprovision_files
from etcd_dr.workflows.snapshots.key_files import KeyFiles
from fakes.context import fake_context
from real.kubeadm.machines import wait_for
from real.peers.kms_plugin import build_plugin, encryption_config
from real.peers.kube_apiserver import KubeApiserver
from skips import skip_for_missing_program

pytestmark = pytest.mark.suite("kubernetes")

CONFIG = "/etc/kubernetes/enc/enc.yaml"
RESOURCES = {"v1": ["nodes"], "v2": ["*.*"]}


class KmsV1Apiserver(KubeApiserver):
    def command_line(self) -> list[str | Path]:
        return [*super().command_line(), "--feature-gates=KMSv1=true"]


@pytest.fixture(scope="module")
def program(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return build_plugin(tmp_path_factory.mktemp("kms"))


@contextmanager
def plugin(program: Path, *, key: str | None = "right", is_abstract: bool = False) -> Iterator[str]:
    """Run the plugin, and yield the path in its endpoint."""
    with tempfile.TemporaryDirectory() as directory:
        socket = f"@{uuid.uuid4()}" if is_abstract else f"{directory}/kms.sock"
        if key is not None:
            Path(directory, "key").write_text(key)
        with subprocess.Popen([program, socket, f"{directory}/key"]) as process:
            try:
                wait_for("the socket", lambda: socket in Path("/proc/net/unix").read_text(), seconds=60, every=0.05)
                yield f"/{socket}" if is_abstract else socket
            finally:
                process.kill()


@pytest.fixture(scope="module")
def database(program: Path, kube_apiserver_program: Path, kube_etcd) -> Path:
    config = program.with_name("enc.json")
    snapshot = program.with_name("snapshot.db")
    options = {"program": kube_apiserver_program, "etcd_binaries": kube_etcd, "encryption_config": config}
    with plugin(program) as socket:
        config.write_text(encryption_config(socket, RESOURCES))
        with KmsV1Apiserver(program.parent, **options) as server, server.client() as client:
            api = CoreV1Api(client)
            api.create_node({"metadata": {"name": "cp1", "labels": {"rack": "7"}}})
            api.create_namespaced_secret("default", {"metadata": {"name": "password"}})
            for path, data in (kubeadm_settings() | {"kube-public/cluster-info": {}}).items():
                namespace, name = path.split("/")
                api.create_namespaced_config_map(
                    server.make_namespace(namespace), {"metadata": {"name": name}, "data": data}
                )
            tls = server.etcd.client_tls
            flags = [
                f"--endpoints={server.etcd.endpoints[0]}",
                f"--cacert={tls.ca}",
                f"--cert={tls.certificate}",
                f"--key={tls.key}",
            ]
            subprocess.run([kube_etcd.etcdctl, *flags, "snapshot", "save", snapshot], check=True)
    return snapshot


class BlankMachine(KubeadmNode):
    """A machine without files, whose scripts run on this computer."""

    def read_files(self, paths, *, deadline):
        return {}

    def read_static_pods(self, *, deadline):
        return {}

    def query_kms_plugin(self, provider, keys, *, trial, deadline):
        shell = LocalShell("new1", location="local", cancellation=fake_context().cancellation)
        return query_plugin(NodeSession.start(shell, deadline=deadline), provider, keys, trial)


def stored_files(socket: str, resources=RESOURCES) -> dict[str, MachineFile]:
    files = kubeadm_node() | {
        API_SERVER: api_server(f"--encryption-provider-config={CONFIG}", mounts={"/etc/kubernetes/enc": "Directory"}),
        CONFIG: encryption_config(socket, resources).encode(),
    }
    return {path: MachineFile(0o600, body) for path, body in files.items()}


def open_reader(database: Path, files: dict[str, MachineFile], *ignored_checks: str) -> ClusterReader:
    machines = (KubeadmMachine(node="new1", name="new1", address="127.0.0.1"),)
    texts = {"donor": "", "files_snapshot_id": "", "endpoint": "", "etcd_version": ""}
    step = CheckMachines(id="check", phase=0, machines=machines, lost=(), kept=(), **texts)
    execution = SimpleNamespace(
        plan=SimpleNamespace(expected=object(), ignored_checks=ignored_checks, steps=[step]),
        ports=SimpleNamespace(tools=SimpleNamespace(key_files=KeyFiles(read_keys))),
        limits=SimpleNamespace(parallel_steps=1, node_deadline=60),
        context=fake_context(),
        node=lambda _: BlankMachine(),
    )
    return ClusterReader(
        execution, shared_files(files)[0], database, check_kms_plugins(step, execution, files, database)
    )


@pytest.mark.parametrize("is_abstract", [False, True])
@pytest.mark.parametrize("relay", ["socat", "python3", "perl"])
def test_reads_the_settings_and_the_nodes(
    database: Path, program: Path, monkeypatch: pytest.MonkeyPatch, relay: str, is_abstract: bool
) -> None:
    if shutil.which(relay) is None:
        skip_for_missing_program(f"{relay} is not installed")
    monkeypatch.setattr(
        kms_client, "load_script", lambda *script: f'{load_script(*script)}relay() {{ relay_with_{relay} "$1"; }}\n'
    )

    with plugin(program, is_abstract=is_abstract) as socket:
        reader = open_reader(database, stored_files(socket))
    settings, records = reader.read_cluster()

    assert settings.kubernetes_version.startswith("v1.")
    assert [node.labels for node in records.nodes] == [{"rack": "7"}]


@pytest.mark.parametrize(("key", "reason"), [("wrong", "cannot decrypt"), (None, "unhealthy: the KMS is unreachable")])
def test_a_plugin_without_the_key_fails_the_check(database: Path, program: Path, key: str | None, reason: str) -> None:
    with plugin(program, key=key) as socket, pytest.raises(CheckFailed, match=reason):
        open_reader(database, stored_files(socket))


def test_a_missing_plugin_fails_the_check(database: Path, tmp_path: Path) -> None:
    with pytest.raises(CheckFailed, match=f"nothing listens on {tmp_path}/kms"):
        open_reader(database, stored_files(f"{tmp_path}/kms"))


def test_a_missing_provider_fails_the_check(database: Path, program: Path) -> None:
    with plugin(program) as socket, pytest.raises(CheckFailed, match="needs the KMS provider vault-v1"):
        open_reader(database, stored_files(socket, {"v2": ["*.*"]}))


def test_ignoring_the_check_does_not_hide_why_the_settings_are_unreadable(database: Path, tmp_path: Path) -> None:
    reader = open_reader(database, stored_files(f"{tmp_path}/kms"), "node.kms_plugin")

    with pytest.raises(RecoveryError, match="encrypted with kms vault-v2") as error:
        reader.read_cluster()

    assert "nothing listens" in error.value.next_step


def test_readiness_reports_only_the_kms(database: Path) -> None:
    files = as_control_plane_files(stored_files("/unused"))

    problems = check_reprovision_files(database, files, read_keys=read_keys, context=fake_context())

    assert [(problem.code, problem.is_unknown) for problem in problems] == [("rebuild.kms", True)]
