"""The commands on the status page, in its API and in `etcd-dr status` work without a configuration file."""

from __future__ import annotations

import html
import json
import os
import re
import subprocess
import sys
import urllib.request
from collections.abc import Callable
from pathlib import Path

import pytest

from builders.command_line import CommandLine
from etcd_dr.cli.operator_hints import DEPLOYMENT_VARIABLE
from etcd_dr.errors import ConfigError, UsageError
from etcd_dr.hints import hint_commands
from fakes.polling import eventually
from real.etcd_command_line import etcdctl_environment
from real.operator_process import OperatorUnderTest, operator_settings
from real.peers.local_cluster import LocalCluster
from real.status_advice import StatusReader

pytestmark = pytest.mark.suite("monitoring")


def paste(command: str, directory: Path, *, tools: Path) -> subprocess.CompletedProcess[str]:
    """Run a command in a shell that has no configuration file, and only the key in its working directory."""
    if command.startswith("etcd-dr restore") and "--dry-run" not in command:
        command += " --dry-run"  # A restore asks for confirmation at a terminal.
    path = os.pathsep.join([str(Path(sys.executable).parent), str(tools)])
    return subprocess.run(
        ["/bin/sh", "-c", command.replace("/PATH/TO", str(directory)).replace("KEYFILE", "etcd-dr.key")],
        cwd=directory,
        env={"PATH": path, "HOME": str(directory)},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )


def read_commands(operator: OperatorUnderTest) -> set[str]:
    def get(path: str) -> str:
        with urllib.request.urlopen(f"{operator.of('page.started')[0]['url']}{path}", timeout=60) as response:
            return response.read().decode()

    commands = set(map(html.unescape, re.findall(r'<code class="command">(.*?)</code>', get("clusters/prod"))))
    for next_step in re.findall(r'"next_step":("(?:[^"\\]|\\.)*")', get("api/v1/clusters/prod")):
        commands.update(hint_commands(json.loads(next_step)))
    return {command for command in commands if "etcd-dr " in command}


def test_printed_commands_find_the_store_the_cluster_and_the_key(
    fresh_cluster: Callable[..., LocalCluster], tmp_path: Path
) -> None:
    cluster = fresh_cluster(size=1)
    tools = cluster.binaries.etcd.parent
    shell = tmp_path / "shell"
    shell.mkdir()
    recipient = CommandLine(tmp_path)("config", "keygen", "--to", shell / "etcd-dr.key").out.strip()
    config = operator_settings(cluster, tmp_path) | {
        "encryption": {"recipients": [recipient]},
        "status_page": {"enabled": True, "listen": "127.0.0.1:0"},
    }

    with OperatorUnderTest(tmp_path, config) as operator:
        operator.wait_for_metrics('restorable_points{cluster="prod",store="main"} 1.0')
        commands = read_commands(operator)
        results = {command: paste(command, shell, tools=tools) for command in commands}
        cluster.stop()
        operator.wait_for(lambda: operator.of("health.checked")[-1]["quorum"] == "cannot-tell", "the outage")
        results |= {command: paste(command, shell, tools=tools) for command in read_commands(operator) - commands}

    [drill] = [command for command in results if command.startswith("etcd-dr drill run")]
    status = paste(drill.replace("drill run", "status --verbose"), shell, tools=tools)
    for command in set(re.findall(r"(?m)^\s+(etcd-dr .*)$", status.stdout)) - results.keys():
        results[command] = paste(command, shell, tools=tools)
    assert results[drill].returncode == 0, results[drill].stderr
    restores = [result.stdout for command, result in results.items() if command.startswith("etcd-dr restore")]
    assert len(restores) >= 2
    assert all("the key decrypts the snapshot" in output for output in restores)
    for command, result in results.items():
        is_rejected = result.returncode in (ConfigError.exit_status, UsageError.exit_status)
        assert not is_rejected or "confirmation is required" in result.stderr, (command, result.stderr)


def test_page_of_an_emptied_cluster_accepts_the_loss_without_kubectl(
    fresh_cluster: Callable[..., LocalCluster], tmp_path: Path
) -> None:
    cluster = fresh_cluster(size=1)
    with cluster.gateway() as gateway:
        for number in range(20):
            gateway.put_with_retries(b"/registry/%d" % number, b"")
    (tmp_path / "node").mkdir()
    node = CommandLine(tmp_path / "node", etcdctl_environment(cluster))
    config = operator_settings(cluster, tmp_path) | {
        "encryption": {"recipients": [node("config", "keygen", "--to", tmp_path / "etcd-dr.key").out.strip()]},
        "status_page": {"enabled": True, "listen": "127.0.0.1:0"},
    }

    with OperatorUnderTest(tmp_path, config, through=["env", f"{DEPLOYMENT_VARIABLE}=kube-system/etcd-dr"]) as operator:

        def accepting_commands() -> list[str]:
            return [command for command in read_commands(operator) if "--accept-new-cluster-id" in command]

        operator.wait_for_metrics('restorable_points{cluster="prod",store="main"} 1.0')
        cluster.member("m1").wipe()
        cluster.start()
        [accept] = eventually(accepting_commands, interval_seconds=0.5)
        assert [command for command in read_commands(operator) if "kubectl" in command] == []

        StatusReader(node).paste(accept)

        eventually(accepting_commands, lambda commands: not commands, interval_seconds=0.5)
