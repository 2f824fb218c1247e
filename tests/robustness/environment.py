"""The cluster, the stores and the etcd-dr configuration of one round."""

from __future__ import annotations

import contextlib
import json
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from real.quiet_cron import cron_of_half_a_day_ago
from robustness.cluster import Cluster, reserve_loopback_address
from robustness.ledger import Ledger
from robustness.program import Program
from robustness.scenario import Scenario
from robustness.stores import CLUSTER_NAME, Store
from robustness.transcript import Transcript


@dataclass(frozen=True)
class Settings:
    etcd: Path
    command_timeout_seconds: float


@dataclass(frozen=True)
class Environment:
    directory: Path
    settings: Settings
    cluster: Cluster
    stores: list[Store]
    program: Program
    ledger: Ledger
    transcript: Transcript
    has_change_log: bool

    def count_journal_entries(self, recovery_id: str) -> int:
        return len(self._journal_files(recovery_id))

    def read_journal(self, recovery_id: str) -> list[dict[str, Any]]:
        return [json.loads(path.read_text()) for path in self._journal_files(recovery_id)]

    def journal_directory(self, recovery_id: str) -> Path:
        return self.directory / "state" / CLUSTER_NAME / "recoveries" / recovery_id / "journal"

    def _journal_files(self, recovery_id: str) -> list[Path]:
        return sorted(self.journal_directory(recovery_id).glob("[0-9]*.json"))


def create_config(directory: Path, cluster: Cluster, stores: list[Store], settings: Settings) -> dict[str, Any]:
    section = {
        "name": CLUSTER_NAME,
        "store": stores[0].name,
        "copies": [{"store": store.name} for store in stores[1:]],
        "etcd": {"endpoints": [member.url for member in cluster.members]},
        "control_plane": {"platform": "local", "local": {"root": str(cluster.directory)}},
    }
    return {
        "clusters": [section],
        "stores": [{"name": store.name, "directory": {"path": str(store.directory)}} for store in stores],
        "encryption": {"enabled": False},
        "tools": {"directories": [str(settings.etcd.parent)]},
        "state_dir": str(directory / "state"),
    }


@contextlib.contextmanager
def open_environment(
    scenario: Scenario, directory: Path, settings: Settings, transcript: Transcript
) -> Iterator[Environment]:
    with reserve_loopback_address() as address, contextlib.ExitStack() as cleanup:
        cluster = Cluster(scenario.names, directory / "nodes", etcd=settings.etcd, address=address, first_port=4001)
        cleanup.callback(cluster.kill)
        stores = [Store(name, directory / "stores" / name) for name in scenario.stores]
        config = create_config(directory, cluster, stores, settings)
        if scenario.has_change_log:
            config["operator"] = {"listen": f"{address}:4100"}
            config["clusters"][0]["schedule"] = {"cron": cron_of_half_a_day_ago()}
            config["clusters"][0]["change_log"] = {"enabled": True, "interval": "1s"}
        program = Program(directory, config, transcript, timeout=settings.command_timeout_seconds)
        cleanup.callback(program.kill)
        yield Environment(directory, settings, cluster, stores, program, Ledger(), transcript, scenario.has_change_log)
