"""Every command on the page of a real operator runs as it is shown, with and without configured nodes."""

from __future__ import annotations

import re
import shlex
import urllib.request
from collections.abc import Callable, Iterator
from html import unescape
from pathlib import Path

import pytest

from builders.command_line import CommandLine
from fakes.polling import eventually
from real.kubeadm.user import Transcript, answer_prompts
from real.local_nodes import PROGRAM, LocalNodes
from real.operator_process import OperatorUnderTest
from real.peers.local_cluster import LocalCluster
from real.quiet_cron import cron_of_half_a_day_ago

pytestmark = pytest.mark.suite("monitoring")

_CHECKS = ("etcd-dr status", "etcd-dr doctor", "etcd-dr upgrade check")
"""The commands whose exit status is their verdict."""
_SIGNING = " snapshot sign "
"""This command changes which snapshots count, so it runs last."""


class PageReader:
    """A user on the operator's machine, who follows the page's instructions and adds no options."""

    def __init__(self, nodes: LocalNodes, operator: OperatorUnderTest) -> None:
        self.nodes = nodes
        self.operator = operator
        self._home = nodes.directory / "home"  # It has no configuration file.
        self._home.mkdir()
        self._has_run: set[str] = set()
        operator.wait_for_event("page.started")
        self._url = f"{operator.of('page.started')[0]['url']}clusters/prod"

    def read(self) -> str:
        with urllib.request.urlopen(self._url, timeout=60) as response:
            return str(response.read().decode())

    def wait_for(self, text: str) -> str:
        return eventually(self.read, lambda page: text in page, interval_seconds=0.3)

    def wait_until_all_members_respond(self) -> str:
        return eventually(self.read, lambda page: page.count("</b> responding</li>") == 3, interval_seconds=0.3)

    def paste(self, command: str) -> Transcript:
        line = command.replace("/PATH/TO", str(self.nodes.directory))
        tools = self.nodes.cluster.binaries.etcd.parent
        variables = [f"ETCD_DR_TOOLS__DIRECTORIES={tools}", f"XDG_STATE_HOME={self._home}", "PAGER=cat"]
        script = f'etcd-dr() {{ {shlex.join(PROGRAM)} "$@"; }}\n{line}'
        return answer_prompts(["env", "-C", str(self._home), *variables, "bash", "-c", script])

    def run_all(self, commands: list[str]) -> None:
        """Run each command that has not run before, and check that it does its job."""
        for command in commands:
            if command not in self._has_run:
                self._has_run.add(command)
                result = self.paste(command)
                has_verdict = command.startswith(_CHECKS) and not re.search("(?m)^error:", result.output)
                assert result.status == 0 or has_verdict, f"{command}\n{result.output}"


def commands_on(page: str, *, without: str = "\0") -> list[str]:
    commands = map(unescape, re.findall(r'<code class="command">(.*?)</code>', page))
    return [command for command in commands if without not in command]


@pytest.fixture
def reader(
    request: pytest.FixtureRequest, fresh_cluster: Callable[..., LocalCluster], tmp_path: Path
) -> Iterator[PageReader]:
    """Start a cluster and an operator that has only the public key. The parameter is "nodes" or "endpoints"."""
    recipient = CommandLine(tmp_path)("config", "keygen", "--to", tmp_path / "etcd-dr.key").out.strip()
    nodes = LocalNodes(fresh_cluster(size=3), tmp_path, encryption={"recipients": [recipient]})
    [cluster] = nodes.document["clusters"]
    cluster["schedule"] = {"cron": cron_of_half_a_day_ago()}
    cluster["health"] = {**cluster["health"], "interval": "1s"}
    if request.param == "endpoints":
        del cluster["control_plane"]
    nodes.document["operator"] = {"listen": "127.0.0.1:0", "catalog_interval": "1s"}
    nodes.document["status_page"] = {"enabled": True, "listen": "127.0.0.1:0"}
    with nodes.cluster.gateway() as gateway:
        gateway.put_with_retries(b"/registry/first", b"value")
    with OperatorUnderTest(tmp_path, nodes.document) as operator:
        reader = PageReader(nodes, operator)
        reader.wait_for("key.never_tried")
        yield reader


@pytest.mark.parametrize("reader", ["nodes"], indirect=True)
def test_commands_with_nodes_run_and_end_each_outage(reader: PageReader) -> None:
    reader.run_all(commands_on(reader.wait_until_all_members_respond(), without=_SIGNING))

    for members, headline in (("m3", "One member"), ("m2 m3", "Quorum lost"), ("m1 m2 m3", "No member is responding")):
        reader.nodes.stop(*members.split())
        restore, *others = commands_on(reader.wait_for(f"<title>{headline}"), without=_SIGNING)
        result = reader.paste(restore)
        assert result.status == 0, f"{restore}\n{result.output}"
        reader.run_all([command for command in others if command != restore])
        reader.wait_until_all_members_respond()

    reader.run_all(commands_on(reader.read()))


@pytest.mark.parametrize("reader", ["endpoints"], indirect=True)
def test_commands_with_only_endpoints_run_and_a_failed_dry_run_changes_the_verdict(reader: PageReader) -> None:
    page = reader.wait_for("No nodes are configured")
    reader.run_all(commands_on(page, without=_SIGNING))

    for member, headline in (("m3", "One member"), ("m2", "Quorum lost"), ("m1", "No member is responding")):
        reader.nodes.stop(member)
        page = reader.wait_for(f"<title>{headline}")
        reader.run_all(commands_on(page, without=_SIGNING))
    assert re.findall(r"<b>(\S+)</b> not responding", page) == ["m1", "m2", "m3"]

    assess = next(command for command in commands_on(page) if " recover assess " in command)
    assert reader.paste(assess.replace(" recover assess ", " restore --dry-run ")).status == 2
    page = reader.wait_for('<dd class="answer no">')
    assert "<dd>everything" not in page
    reader.run_all(commands_on(page))


@pytest.mark.parametrize("reader", ["endpoints"], indirect=True)
def test_advice_for_a_missing_store_does_not_create_an_empty_one(reader: PageReader) -> None:
    store = reader.nodes.directory / "store"
    store.rename(store.with_name("unmounted"))

    page = reader.wait_for("<title>Store is unreachable")
    store.with_name("unmounted").rename(store)

    assert "mkdir" not in page
    reader.run_all(commands_on(page)[:1])
