"""If a readiness check or a dry run finds no problem, a restore succeeds, whichever stored object is unreadable."""

import re
import shutil
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from copy import deepcopy
from pathlib import Path

import pytest

from fakes.cloud_objects import ObjectVersion
from fakes.simulated_azure import SimulatedAzure
from real.local_nodes import LocalNodes
from real.peers.local_cluster import LocalCluster, to_base64
from real.slow_machine import LONG_STORE_TIMEOUTS

pytestmark = pytest.mark.suite("kubernetes")

LAST_KEY = b"/registry/last"
Fault = Callable[[ObjectVersion], None]


def archive(stored: ObjectVersion) -> None:
    stored.is_archived = True


def corrupt(stored: ObjectVersion) -> None:
    stored.body = bytes(len(stored.body))


@pytest.fixture
def cloud() -> Iterator[SimulatedAzure]:
    cloud = SimulatedAzure()
    with cloud.serve():
        yield cloud


@pytest.fixture
def nodes(fresh_cluster: Callable[..., LocalCluster], cloud: SimulatedAzure, tmp_path: Path) -> LocalNodes:
    """A store with signed snapshots, control-plane files, a pin, and records of a deletion and a recovery."""
    nodes = LocalNodes(fresh_cluster(size=1), tmp_path)

    def run(*arguments: object) -> str:
        result = nodes.cli(*arguments)
        assert result.status == 0, result.out + result.err
        return result.out.strip()

    (tmp_path / "sas-token").write_text("sp=rwdl&sig=x")
    (tmp_path / "sa.key").write_text("secret")
    container = {"container": "backups", "account": "prod", "endpoint": cloud.endpoint, "sas_token_file": "sas-token"}
    signer = run("config", "keygen", "--signing", "--to", tmp_path / "signing.key")
    recipient = run("config", "keygen", "--to", tmp_path / "etcd-dr.key")
    nodes.document["stores"] = [{"name": "here", "azure": container | LONG_STORE_TIMEOUTS}]
    nodes.document["trust"] = {"signing_key": "signing.key", "signers": [signer]}
    nodes.document["encryption"] = {"recipients": [recipient], "identity_files": ["etcd-dr.key"]}
    nodes.document["clusters"][0] |= {
        "schedule": {"cron": "@daily"},
        "control_plane_files": {"files": [f"{tmp_path}/sa.key"]},
    }
    nodes.write()

    nodes.fill_and_save()
    nodes.wipe("m1")
    run("restore", "--yes")
    with nodes.cluster.gateway() as gateway:
        gateway.put_with_retries(LAST_KEY, b"")
    run("snapshot", "save")
    run("snapshot", "pin", "latest")
    run("snapshot", "prune", "--keep-last", "2", "--yes")
    run("drill", "run")
    return nodes


@contextmanager
def injected(cloud: SimulatedAzure, fault: Fault, *keys: str) -> Iterator[None]:
    """Apply a fault to these objects. On exit, undo all changes to the store."""
    original = deepcopy(cloud.versions)
    for key in keys:
        fault(cloud.find(key))
    yield
    cloud.versions = original


def restores_everything(nodes: LocalNodes) -> bool:
    nodes.wipe("m1")
    shutil.rmtree(nodes.directory / "state", ignore_errors=True)
    if nodes.cli("restore", "--yes").status != 0:
        return False
    with nodes.cluster.gateway() as gateway:
        return "kvs" in gateway.call_with_retries("/v3/kv/range", {"key": to_base64(LAST_KEY)})


def find_needed(nodes: LocalNodes, cloud: SimulatedAzure, fault: Fault, keys: list[str]) -> list[str]:
    """Return the objects without which a restore fails. A restore that succeeds without all of them needs none."""
    with injected(cloud, fault, *keys):
        if restores_everything(nodes):
            return []
    if len(keys) == 1:
        return keys
    return find_needed(nodes, cloud, fault, keys[::2]) + find_needed(nodes, cloud, fault, keys[1::2])


@pytest.mark.timeout(900)
@pytest.mark.parametrize("fault", [archive, corrupt])
def test_restore_succeeds_unless_a_problem_was_reported(nodes: LocalNodes, cloud: SimulatedAzure, fault: Fault) -> None:
    examples = {example_name(stored.key): stored.key for stored in cloud.versions}
    reassured_by = {}
    for key in examples.values():
        # The dry run comes first, because readiness does not download the data and relies on recorded results.
        with injected(cloud, fault, key):
            commands = [("restore", "--dry-run"), ("readiness",)]
            reassured_by[key] = [command for command in commands if nodes.cli(*command).status == 0]
    assert len(reassured_by[examples["v1/prod/recoveries/ID/report.md"]]) == 2, "an unused object causes no warning"

    needed = find_needed(nodes, cloud, fault, [key for key, commands in reassured_by.items() if commands])

    assert {key: reassured_by[key] for key in needed} == {}


def example_name(key: str) -> str:
    """Replace the variable parts of a key, so that only the newest object of each kind is tested."""
    return re.sub(r"\d{8}T\d{6}Z-[0-9a-f]{12}|\d{6}", "ID", key)
