"""The commands that `etcd-dr status` prints for a new installation clear their findings.

The kubeadm, systemd and StatefulSet tutorials have the same findings about backups, which are tested on local nodes.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from builders.command_line import CommandLine
from etcd_dr.hints import hint_commands
from real.local_nodes import LocalNodes
from real.peers.local_cluster import LocalCluster
from real.peers.talos.kubernetes_data import write_kubernetes_data
from real.peers.talos.roles import ADMIN, ETCD_BACKUP
from real.status_advice import StatusReader
from real.talos_harness import StartSimulator


@pytest.mark.suite("monitoring")
def test_advice_leads_from_an_empty_store_to_ready(fresh_cluster: Callable[..., LocalCluster], tmp_path: Path) -> None:
    recipient = CommandLine(tmp_path)("config", "keygen", "--to", tmp_path / "etcd-dr.key").out.strip()
    nodes = LocalNodes(fresh_cluster(size=1), tmp_path, encryption={"recipients": [recipient]})
    user = StatusReader(nodes.cli)

    user.resolve("snapshot.never")

    [verify] = user.commands("key.never_tried")
    user.paste(verify.replace("KEYFILE", "etcd-dr.key"))
    user.assert_cleared("key.never_tried")

    StatusReader(nodes.cli, "--identity", tmp_path / "etcd-dr.key").resolve("drill.never")

    assert "Add a schedule" in user.advice()["schedule.none"]
    nodes.document["clusters"][0]["schedule"] = {"cron": "@hourly"}
    nodes.write()
    assert nodes.cli("status", "readiness").status == 0

    [sign] = user.commands("signature.not_asked")
    user.paste(f"{sign.replace('/PATH/TO/', '')} --yes")
    user.assert_cleared("signature.not_asked", "signature.none")


@pytest.mark.suite("talos")
def test_advice_suits_the_operators_snapshots_on_talos(talos_simulator: StartSimulator, tmp_path: Path) -> None:
    simulator = talos_simulator(nodes=1)
    write_kubernetes_data(simulator)
    cli = CommandLine(tmp_path, {"XDG_STATE_HOME": str(tmp_path)})
    recipient = cli("config", "keygen", "--to", tmp_path / "etcd-dr.key").out.strip()
    flags = ["--store", cli.store, "--cluster", "prod", "--talos-nodes", simulator.addresses[0]]
    user = StatusReader(cli, *flags, "--talosconfig", simulator.talosconfig("admin", roles=(ADMIN,)))

    def save_as(role: str) -> None:
        talosconfig = simulator.talosconfig("writer", roles=(role,))
        assert cli("snapshot", "save", *flags, "--talosconfig", talosconfig, "--recipient", recipient).status == 0

    save_as(ADMIN)
    save_as(ETCD_BACKUP)
    advice = user.advice()
    assert advice.keys().isdisjoint({"companions.not_kept", "companions.fewer"})
    assert hint_commands(advice["snapshot.not_compared"]) == []

    write_kubernetes_data(simulator)  # Rewrites all Secrets, as a key rotation does.
    save_as(ETCD_BACKUP)
    [save] = user.commands("rebuild.files_outdated")
    user.paste(save.replace("PUBLIC-KEY", recipient))
    user.assert_cleared("rebuild.files_outdated")
