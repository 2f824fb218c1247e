"""Adds the Talos options to the commands that the operator suggests."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from etcd_dr.cli.operator_hints import OperatorLocation, PlatformCommandOptions
from etcd_dr.config.target import Target


class TalosCommandOptions(PlatformCommandOptions):
    def cluster_options(self, target: Target, location: OperatorLocation) -> dict[str, Any]:
        talos = target.require_talos()
        return {
            "talosconfig": talos.config_file,
            "talos_context": None if location.deployment else talos.context,
            "talos_nodes": ",".join(talos.nodes) or None,
        }

    def credential_options(self, location: OperatorLocation) -> dict[str, Any]:
        return {"talosconfig": location.path_for_reader(Path("talosconfig"))} if location.deployment else {}

    def can_run_in_pod(self, command: str) -> bool:
        # The pod's Talos role cannot read the machine configurations, which a snapshot should include.
        return not command.startswith("etcd-dr snapshot save")


IMPLEMENTATION = TalosCommandOptions()
