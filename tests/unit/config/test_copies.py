"""The `copies` setting, and the selection of one store with `--store`."""

from __future__ import annotations

import json
import subprocess
import sys

import pytest
from pydantic import ValidationError

from etcd_dr.config.layers import resolve_target
from etcd_dr.config.model import Config
from etcd_dr.errors import UsageError

OFFSITE = {"store": "offsite", "retention": {"keep_daily": 30}}


def settings(*copies):
    cluster = {
        "name": "prod",
        "etcd": {"endpoints": ["http://127.0.0.1:2379"]},
        "store": "local",
        "retention": {"keep_daily": 7},
        "copies": copies,
    }
    stores = [
        {"name": "local", "prefix": "etcd", "directory": {"path": "/backups"}},
        {"name": "alias", "directory": {"path": "/backups/etcd"}},
        {"name": "offsite", "s3": {"bucket": "backups", "endpoint": "https://a.example.com"}},
        {"name": "third", "s3": {"bucket": "backups", "endpoint": "https://b.example.com"}},
    ]
    return {"clusters": [cluster], "stores": stores, "encryption": {"enabled": False}}


def target_of(*copies, **options):
    return resolve_target(Config.model_validate(settings(*copies)), options, {})


def test_retention_of_a_copy_defaults_to_the_retention_of_the_cluster():
    target = target_of(OFFSITE, {"store": "third"})

    assert {store.name: store.retention.keep_daily for store in target.stores} == {
        "local": 7,
        "offsite": 30,
        "third": 7,
    }


@pytest.mark.parametrize(
    ("names", "cause"),
    [
        (["typo"], "not defined"),
        (["local"], "only once"),
        (["third", "third"], "only once"),
        (["alias"], "same location"),
    ],
)
def test_invalid_copies_are_rejected(names, cause):
    with pytest.raises(ValidationError, match=cause):
        target_of(*({"store": name} for name in names))


@pytest.mark.parametrize(
    "store", ["offsite", "s3://backups", "s3://backups?endpoint=https://a.example.com", "s3://backups/v1/prod/"]
)
def test_selected_copy_is_used_alone_with_its_own_retention(store):
    target = target_of(OFFSITE, store=store)

    assert target.retention.keep_daily == 30
    assert target.copies == ()
    assert [store.name for store in target.unselected_stores] == ["local"]


def test_store_outside_the_cluster_is_not_linked_to_the_stores_of_the_cluster():
    target = target_of(OFFSITE, store="third")

    assert target.copies == ()
    assert target.unselected_stores == ()


def test_url_that_matches_two_stores_is_rejected():
    with pytest.raises(UsageError, match="offsite, third"):
        target_of(OFFSITE, {"store": "third"}, store="s3://backups")


@pytest.mark.parametrize(
    ("command", "expected"), [("check", "30 daily"), ("show", "copies.offsite.retention.keep_daily")]
)
def test_config_commands_report_the_copies(tmp_path, command, expected):
    file = tmp_path / "etcd-dr.yaml"
    file.write_text(json.dumps(settings(OFFSITE)))

    output = subprocess.check_output(
        [sys.executable, "-m", "etcd_dr.cli", "config", command, "--config", file], text=True
    )

    assert expected in output
