"""Runs the commands of the Talos tutorial against the Talos test double, with real etcd members and a real S3 server.

The double has no Kubernetes cluster and cannot change a machine configuration. `NEEDS_REAL_TALOS` lists the blocks
that therefore cannot run here. All other blocks run as written, with the double's addresses.
"""

from __future__ import annotations

import json
import shutil
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest
import yaml

from real.helm_chart import PROJECT, RenderedChart, manifests
from real.peers.local_cluster import EtcdBinaries
from real.peers.s3_server import S3Server
from real.peers.talos.roles import ADMIN
from real.peers.talos.simulator import TalosSimulator
from real.peers.weed import DOCUMENTED
from real.tutorials import Tutorial
from real.workstation import IMAGE, STORE_FLAG, Workstation

# This fails at collection if the page has a block that is not named here.
TUTORIAL = Tutorial(
    "talos.md",
    "list members",
    "create key",
    "save snapshot",
    "write patch up to 1.13",
    "write patch from 1.14",
    "apply patch",
    "create namespace",
    "write values",
    "install chart",
    "check service account",
    "list snapshots",
    "drill",
    "dry run",
)
NEEDS_REAL_TALOS = {
    "apply patch": "",
    "create namespace": "",
    "install chart": TUTORIAL.commands["install chart"].replace("helm install", "helm template"),
    "check service account": "",
    "list snapshots": f"etcd-dr snapshot list {STORE_FLAG}",
}
"""The blocks that need a real Talos cluster, and the command that runs instead of each, if there is one."""

EXAMPLE_ADDRESSES = ("10.0.0.1", "10.0.0.2", "10.0.0.3")
CREDENTIALS = {"AWS_ACCESS_KEY_ID": DOCUMENTED.access_key, "AWS_SECRET_ACCESS_KEY": DOCUMENTED.secret_key}


@pytest.fixture
def workstation(
    etcd_binaries: EtcdBinaries, fresh_s3: Callable[..., S3Server], stock_program: Callable[[str], Path], tmp_path: Path
) -> Workstation:
    workstation = Workstation(tmp_path / "home", etcd=etcd_binaries, store=fresh_s3())
    workstation.add_program("helm", f'exec {stock_program("helm")} "$@"')
    return workstation


def adapt(script: str, addresses: list[str]) -> str:
    """Return a script of the tutorial with the double's addresses, and without the commands that need real Talos."""
    for name, substitute in NEEDS_REAL_TALOS.items():
        script = script.replace(TUTORIAL.commands[name], substitute)
    for example, address in zip(EXAMPLE_ADDRESSES, addresses, strict=True):
        script = script.replace(example, address)
    return script


def render_chart(workstation: Workstation, addresses: list[str]) -> RenderedChart:
    """Run the blocks that create the key and the values, and return the manifests that Helm would install."""
    for name in ("create key", "write values"):
        workstation.run(adapt(TUTORIAL.commands[name], addresses))
    rendered = RenderedChart()
    for manifest in manifests(workstation.run(NEEDS_REAL_TALOS["install chart"])):
        rendered.setdefault(manifest["kind"], []).append(manifest)
    return rendered


def test_tutorial_ends_with_a_restorable_snapshot_that_has_the_machine_configurations(
    shared_talos: TalosSimulator, workstation: Workstation
) -> None:
    shutil.copy(shared_talos.talosconfig(roles=(ADMIN,)), workstation.home / "talosconfig")

    def run(script):
        output = workstation.run(adapt(script, shared_talos.addresses))
        return output.replace("talos-", "cp")  # the tutorial's members are named cp1 to cp3

    TUTORIAL.follow(run, before={})

    workstation.environment |= CREDENTIALS
    [snapshot] = json.loads(workstation.run(f"etcd-dr snapshot list {STORE_FLAG} -o json"))["snapshots"]
    assert snapshot["level"] == "restorable"
    workstation.run(
        f"etcd-dr snapshot download latest --control-plane-files companions {STORE_FLAG} --identity etcd-dr.key"
    )
    assert len(list(workstation.home.glob("companions/*/system/state/config.yaml"))) == 3


def test_rendered_configuration_saves_a_snapshot_with_the_role_that_the_chart_requests(
    shared_talos: TalosSimulator, workstation: Workstation
) -> None:
    rendered = render_chart(workstation, shared_talos.addresses)
    [account] = [account for account in rendered["ServiceAccount"] if account["apiVersion"].startswith("talos.dev/")]
    # Provide the two Secrets that the pod would mount.
    workstation.environment["TALOSCONFIG"] = str(shared_talos.talosconfig("pod", roles=account["spec"]["roles"]))
    (workstation.home / "access-key").write_text(DOCUMENTED.access_key)
    (workstation.home / "secret-key").write_text(DOCUMENTED.secret_key)
    config = yaml.safe_dump(rendered.config).replace("/etc/etcd-dr/store", str(workstation.home))
    (workstation.home / "pod.yaml").write_text(config)

    result = json.loads(workstation.run("etcd-dr snapshot save --config pod.yaml -o json"))

    assert result["snapshot"]["level"] == "intact"


def test_chart_uses_the_names_in_the_blocks_that_need_real_talos(workstation: Workstation) -> None:
    rendered = render_chart(workstation, list(EXAMPLE_ADDRESSES))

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
