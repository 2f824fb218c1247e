"""Forges a snapshot with nothing but the credentials of the README's bucket."""

from __future__ import annotations

import json
import re
import sys
from pathlib import Path

from etcd_dr.adapters.programs import start_child
from real.kubeadm.machines import Network
from real.kubeadm.sites import CREDENTIALS, STORE_FLAG
from real.peers.local_cluster import EtcdBinaries

_URL = "http://127.0.0.1:22379"
_ETCD_FLAGS = (
    f"--listen-client-urls={_URL}",
    f"--advertise-client-urls={_URL}",
    "--listen-peer-urls=http://127.0.0.1:22380",
)


def forge_snapshot(network: Network, store_endpoint: str, etcd: EtcdBinaries) -> str:
    """Save a snapshot of another etcd for the recipient that the store publishes, and return its ID."""
    home = network.directory / "forger"
    home.mkdir()
    path = f"{Path(sys.prefix) / 'bin'}:{etcd.etcd.parent}:/usr/bin:/bin"
    variables = (f"HOME={home}", f"PATH={path}", f"AWS_ENDPOINT_URL={store_endpoint}", "AWS_EC2_METADATA_DISABLED=true")

    def run(command: str) -> str:
        return network.run("env", "-i", *variables, "sh", "-ec", f"cd\n{CREDENTIALS}\n{command}")

    process = start_child([*network.enter, etcd.etcd, f"--data-dir={home}/data", *_ETCD_FLAGS], log=home / "log")
    try:
        recipient = re.findall(r"age1\w{58}", run(f"etcd-dr snapshot show latest {STORE_FLAG} -o json"))[0]
        run(f"etcdctl --endpoints {_URL} --command-timeout 60s put /kept forged")
        options = f"--endpoints {_URL} --cluster prod --recipient {recipient} --accept-new-cluster-id"
        return json.loads(run(f"etcd-dr snapshot save {STORE_FLAG} {options} -o json"))["snapshot"]["id"]
    finally:
        process.kill()
        process.wait()
