"""A valid configuration file, and functions that modify and parse it."""

from __future__ import annotations

import pytest

from etcd_dr.config.load import parse_config
from etcd_dr.config.model import Config
from etcd_dr.errors import ConfigError

CONFIG = """
clusters:
  - name: prod
    store: here
    etcd:
      endpoints: [https://10.0.0.1:2379, https://10.0.0.2:2379]
      cacert: /pki/ca.crt
    schedule: {cron: "@hourly", time_zone: Europe/Berlin, jitter: 2m}
    retention: {keep_last: 3, keep_daily: 7}
stores:
  - name: here
    prefix: /backups/
    directory: {path: /var/backups}
encryption: {recipients: [age1abc]}
"""
NODES = "nodes: [{name: cp1, address: 10.0.0.4}, {name: cp2}]"


def with_cluster_setting(setting: str) -> str:
    """Return `CONFIG` with `setting` in place of the cluster's schedule and retention."""
    return CONFIG[: CONFIG.index("schedule")] + setting + CONFIG[CONFIG.index("\nstores") :]


def parse(text: str, **environment: str) -> Config:
    return parse_config(text, environment, subject="etcd-dr.yaml")


def parse_error(text: str, **environment: str) -> ConfigError:
    """Parse an invalid configuration and return the error."""
    with pytest.raises(ConfigError) as raised:
        parse(text, **environment)
    return raised.value
