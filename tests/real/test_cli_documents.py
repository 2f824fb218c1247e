"""Checks the JSON output for a running cluster against docs/reference/json-output.md."""

from __future__ import annotations

from pathlib import Path

import pytest

from real.etcd_command_line import command_line
from real.peers.local_cluster import LocalCluster
from scenarios.documented_json import differences, examples

pytestmark = pytest.mark.suite("integration")


@pytest.mark.every_etcd
@pytest.mark.parametrize("command", ["snapshot save", "status", "status health", "members"])
def test_json_output_has_the_documented_keys(shared_cluster: LocalCluster, tmp_path: Path, command: str) -> None:
    result = command_line(shared_cluster, tmp_path)(*command.split(), "-o", "json")

    assert list(differences(examples()[command], result.document)) == []
