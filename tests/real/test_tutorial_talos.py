"""Runs the commands of the Talos tutorial against the simulator, with real talosctl, etcd, kube-apiserver and S3.

The simulator cannot run pods. `NEEDS_REAL_TALOS` lists the blocks that therefore cannot run here. Instead of the pod,
the configuration that the chart renders runs on the workstation. All other blocks run as written, with the simulator's
addresses and names.
"""

from __future__ import annotations

import json
import re
import shutil
import subprocess
from collections.abc import Callable
from functools import partial
from pathlib import Path

import pytest
import yaml
from kubernetes.client import CoreV1Api

from etcd_dr.domain.snapshots.reprovision_check import EXTENSION_AUTHENTICATION
from real.helm_chart import PROJECT, RenderedChart, manifests
from real.peers.local_cluster import EtcdBinaries
from real.peers.s3_server import S3Server
from real.peers.talos.kubernetes_data import NodeApiserver
from real.peers.talos.roles import ADMIN
from real.peers.talos.simulator import TalosSimulator
from real.peers.weed import DOCUMENTED
from real.talos_harness import StartSimulator
from real.tutorials import Tutorial
from real.workstation import IMAGE, STORE_FLAG, Workstation

pytestmark = pytest.mark.suite("talos")

# This fails at collection if the page has a block that is not named here.
TUTORIAL = Tutorial(
    "talos.md",
    "list members",
    "create key",
    "write patch up to 1.13",
    "write patch from 1.14",
    "apply patch",
    "save snapshot",
    "create namespace",
    "write values",
    "install chart",
    "check service account",
    "list snapshots",
    "drill",
    "dry run",
    "recover",
)
NEEDS_REAL_TALOS = {
    "create namespace": "",
    "install chart": TUTORIAL.commands["install chart"].replace("helm install", "helm template"),
    "check service account": "",
    "list snapshots": f"etcd-dr snapshot list {STORE_FLAG}",
}
"""The blocks that need a real Talos cluster, and the command that runs instead of each, if there is one."""

EXAMPLE_ADDRESSES = ("10.0.0.1", "10.0.0.2", "10.0.0.3")
EXAMPLE_NEW_ADDRESSES = ("10.1.0.1", "10.1.0.2", "10.1.0.3")


@pytest.fixture
def workstation(
    etcd_binaries: EtcdBinaries, fresh_s3: Callable[..., S3Server], stock_program: Callable[[str], Path], tmp_path: Path
) -> Workstation:
    workstation = Workstation(tmp_path / "home", etcd=etcd_binaries, store=fresh_s3())
    for name in ("helm", "talosctl"):
        workstation.add_program(name, f'exec {stock_program(name)} "$@"')
    return workstation


def adapt(script: str, addresses: dict[str, str], *, omitted: str) -> str:
    """Return a script of the tutorial with the simulator's values, and without the commands that need real Talos.

    `addresses` maps the examples to the simulator's addresses. The nodes of the other examples are left out.
    """
    for name, substitute in {**NEEDS_REAL_TALOS, omitted: ""}.items():
        script = script.replace(TUTORIAL.commands[name], substitute)
    for example in {*EXAMPLE_ADDRESSES, *EXAMPLE_NEW_ADDRESSES} - addresses.keys():
        script = re.sub(rf"(, ?| --new-node cp\d=){re.escape(example)}", "", script)
    script = re.sub(r"10(\.\d){3}", lambda example: addresses[example[0]], script)
    return script.replace("--new-node cp", "--new-node talos-")


def render_chart(workstation: Workstation) -> RenderedChart:
    """Return the manifests that Helm would install with the workstation's values."""
    rendered = RenderedChart()
    for manifest in manifests(workstation.run(NEEDS_REAL_TALOS["install chart"])):
        rendered.setdefault(manifest["kind"], []).append(manifest)
    return rendered


def back_up_and_prune_as_the_pod(workstation: Workstation, simulator: TalosSimulator) -> None:
    """Use the chart's configuration and Talos role. `--keep-last 1` has the effect of the policy after two weeks."""
    rendered = render_chart(workstation)
    [account] = [account for account in rendered["ServiceAccount"] if account["apiVersion"].startswith("talos.dev/")]
    assert ADMIN not in account["spec"]["roles"]
    (workstation.home / "access-key").write_text(DOCUMENTED.access_key)
    (workstation.home / "secret-key").write_text(DOCUMENTED.secret_key)
    config = re.sub("/etc/etcd-dr/(store|signing)", str(workstation.home), yaml.safe_dump(rendered.config))
    (workstation.home / "pod.yaml").write_text(config)
    pod = f"TALOSCONFIG={simulator.talosconfig('pod', roles=account['spec']['roles'])} etcd-dr --config pod.yaml"

    for value in (b"older", b"newest"):
        simulator.put(b"/written", value)
        workstation.run(f"{pod} snapshot save")
    workstation.run(f"{pod} snapshot prune --yes; {pod} snapshot prune --keep-last 1 --yes")

    assert len(json.loads(workstation.run(f"{pod} snapshot list -o json"))["snapshots"]) == 2


@pytest.mark.timeout(900)
@pytest.mark.parametrize(("release", "nodes"), [("1.15.0", 3), ("1.15.0", 1), ("1.13.9", 1)])
def test_reader_recovers_from_the_loss_of_all_machines_after_retention(
    talos_simulator: StartSimulator,
    workstation: Workstation,
    kube_apiserver_program: Path,
    tmp_path: Path,
    release: str,
    nodes: int,
) -> None:
    simulator = talos_simulator(release=release, nodes=nodes)
    new_addresses = {example: simulator.new_address() for example in EXAMPLE_NEW_ADDRESSES[:nodes]}
    addresses = dict(zip(EXAMPLE_ADDRESSES, simulator.addresses, strict=False)) | new_addresses
    has_documents = simulator.settings.generates_documents
    shutil.copy(simulator.generate_talosconfig(), workstation.home / "talosconfig")
    api_server = partial(NodeApiserver, program=kube_apiserver_program)
    with api_server(tmp_path / "old", node=simulator.machines[0].node) as server, server.client() as api:
        secret = CoreV1Api(api).create_namespaced_secret("default", {"metadata": {"name": "db"}, "data": {"a": "Yg=="}})
        simulator.wait_until(lambda: simulator.get(b"/registry" + EXTENSION_AUTHENTICATION))

    def lose_everything_but_the_key():
        simulator.destroy(*simulator.machines)
        for address in new_addresses.values():
            simulator.add_blank_machine(address)
        workstation.run("find . -mindepth 1 -maxdepth 1 ! -name bin ! -name etcd-dr.key -exec rm -r {} +")

    def run(script):
        if TUTORIAL.commands["recover"] in script:
            script = f"{script.rstrip()} --yes"  # The reader confirms the plan.
        if TUTORIAL.commands["apply patch"] in script and has_documents:  # talosctl 1.12 cannot parse them.
            for machine in simulator.machines:
                simulator.patch_config(machine, (workstation.home / "api-access.yaml").read_text())
            return ""
        other_patch = "write patch up to 1.13" if has_documents else "write patch from 1.14"
        output = workstation.run(adapt(script, addresses, omitted=other_patch))
        return output.replace("talos-", "cp")  # the tutorial's members are named cp1 to cp3

    run_operator = partial(back_up_and_prune_as_the_pod, workstation, simulator)
    absent = [f"cp{number}" for number in range(nodes + 1, 4)]
    TUTORIAL.follow(run, before={"drill": run_operator, "recover": lose_everything_but_the_key}, absent=absent)

    assert [simulator.get(b"/written", machine=machine) for machine in simulator.machines] == [b"newest"] * nodes
    assert all("os:etcd:backup" in machine.node.machine_config for machine in simulator.machines)
    with api_server(tmp_path / "new", node=simulator.machines[-1].node) as server, server.client() as api:
        assert CoreV1Api(api).read_namespaced_secret("db", "default") == secret


def test_chart_uses_the_names_in_the_blocks_that_need_real_talos(workstation: Workstation) -> None:
    for name in ("create key", "write values"):
        workstation.run(TUTORIAL.commands[name])
    rendered = render_chart(workstation)

    [account] = [account for account in rendered["ServiceAccount"] if account["apiVersion"].startswith("talos.dev/")]
    namespace = account["metadata"]["namespace"]
    deployment = rendered["Deployment"][0]["metadata"]["name"]
    secrets = {volume["secret"]["secretName"] for volume in rendered.pod["volumes"] if "secret" in volume}
    [store_secret] = secrets - {account["metadata"]["name"]}
    assert rendered.container["image"] == IMAGE
    assert f"-n {namespace} create secret generic {store_secret} " in TUTORIAL.commands["create namespace"]
    assert f"-n {namespace} get tsa {account['metadata']['name']} " in TUTORIAL.commands["check service account"]
    assert f"-n {namespace} exec deployment/{deployment} " in TUTORIAL.commands["list snapshots"]


@pytest.mark.parametrize(
    ("block", "file_name"),
    [
        ("write patch up to 1.13", "kubernetes-access-before-1.14.yaml"),
        ("write patch from 1.14", "kubernetes-access-from-1.14.yaml"),
    ],
)
def test_machine_configuration_patch_equals_the_published_manifest(block, file_name, tmp_path: Path) -> None:
    subprocess.run(["sh", "-euc", TUTORIAL.commands[block]], cwd=tmp_path, check=True)

    written = yaml.safe_load((tmp_path / "api-access.yaml").read_text())
    assert written == yaml.safe_load((PROJECT / "deploy" / "talos" / file_name).read_text())
    assert "--patch @api-access.yaml" in TUTORIAL.commands["apply patch"]
