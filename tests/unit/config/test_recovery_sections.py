"""Tests the export of a cluster's settings to a break-glass kit."""

from __future__ import annotations

from typing import Any

import pytest
import yaml

from etcd_dr.config.export import export_cluster_yaml, list_kit_prerequisites
from etcd_dr.config.layers import resolve_all
from etcd_dr.config.load import parse_config
from etcd_dr.config.target import Target
from etcd_dr.errors import ConfigError

CLUSTER: dict[str, Any] = {"name": "prod", "store": "main", "etcd": {"endpoints": ["https://10.0.0.1:2379"]}}


def make_target(cluster: dict[str, Any] | None = None, **top_level_settings: Any) -> Target:
    document = {
        "stores": [{"name": "main", "s3": {"bucket": "backups", "secret_key_file": "/k/s", "access_key_file": "/k/a"}}],
        "encryption": {"recipients": ["age1x"], "identity_files": ["/k/id"]},
        "clusters": [{**CLUSTER, **(cluster or {})}],
        **top_level_settings,
    }
    [resolved] = resolve_all(parse_config(yaml.safe_dump(document), {}, subject="test"))
    return resolved


def test_exported_configuration_round_trips() -> None:
    original = make_target(
        {
            "schedule": {"cron": "@hourly", "jitter": "90s"},
            "drill": {"max_age": "10d"},
            "objectives": {"rpo": "90m", "rto": "15m"},
            "mass_deletion": {"min_keys": 20, "ignore_prefixes": ["/registry/events/", "/tmp/"]},
            "control_plane_files": {"files": ["/etc/kubernetes/pki"], "kubeadm": True},
            "control_plane": {
                "platform": "static-pod",
                "nodes": [{"name": "cp1", "address": "10.0.0.1"}, {"name": "cp2"}],
                "ssh": {"user": "ops", "identity_file": "/k/ssh", "options": ["ProxyJump=bastion"]},
            },
            "health": {"thresholds": {"revision_lag": 5}},
        },
        tools={"directories": ["/opt/etcd"]},
    )

    [copy] = resolve_all(parse_config(export_cluster_yaml(original, cluster="prod"), {}, subject="kit"))

    assert copy == original


def test_kit_prerequisites_list_each_referenced_file_with_its_setting() -> None:
    """Paths that etcd-dr creates itself are not prerequisites."""
    original = make_target(
        {"etcd": {"endpoints": ["https://a:2379"], "cacert": "/k/ca", "cert": "/k/c", "key": "/k/key"}}
    )

    assert {key: str(path) for key, path in list_kit_prerequisites(original)} == {
        "store.s3.access_key_file": "/k/a",
        "store.s3.secret_key_file": "/k/s",
        "etcd.cacert": "/k/ca",
        "etcd.cert": "/k/c",
        "etcd.key": "/k/key",
        "encryption.identity_files": "/k/id",
    }


def test_export_requires_a_connection_to_the_cluster() -> None:
    store_only = Target(name="prod", store=make_target().store)

    with pytest.raises(ConfigError, match="no connection to the cluster"):
        export_cluster_yaml(store_only, cluster="prod")
