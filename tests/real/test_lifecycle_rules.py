"""`config check --store` with lifecycle rules as a real MinIO returns them."""

from __future__ import annotations

import json
import uuid
from pathlib import Path
from typing import Any

import pytest

from builders.command_line import CommandLine
from real.peers.s3_server import ADMIN, S3Server
from real.store_settings import key_files

pytestmark = pytest.mark.suite("integration")

TAG = {"Key": "team", "Value": "platform"}


@pytest.mark.parametrize(
    ("rule", "is_reported"),
    [
        pytest.param(None, False, id="no rule"),
        pytest.param({"Filter": {}}, True, id="empty filter"),
        pytest.param({"Filter": {"Prefix": "etcd/"}}, True, id="matching prefix"),
        pytest.param({"Filter": {"Prefix": "logs/"}}, False, id="other prefix"),
        pytest.param({"Filter": {"Prefix": ""}, "Status": "Disabled"}, False, id="disabled"),
        pytest.param({"Filter": {"Tag": TAG}}, True, id="matching tag"),
        pytest.param({"Filter": {"And": {"Prefix": "etcd/", "Tags": [TAG]}}}, True, id="prefix and tag"),
        pytest.param(
            {"Filter": {"And": {"Prefix": "etcd/", "Tags": [TAG, {"Key": "temporary", "Value": "yes"}]}}},
            False,
            id="one of two tags matches",
        ),
        pytest.param({"Filter": {"And": {"Prefix": "etcd/", "ObjectSizeGreaterThan": 1024}}}, True, id="minimum size"),
    ],
)
def test_expiration_is_reported_if_it_matches(
    minio_server: S3Server, tmp_path: Path, rule: dict[str, Any] | None, is_reported: bool
) -> None:
    bucket = minio_server.make_bucket(f"rules-{uuid.uuid4().hex[:12]}")
    if rule is not None:
        rules = [{"ID": "expire", "Status": "Enabled", "Expiration": {"Days": 7}, **rule}]
        minio_server.client().put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration={"Rules": rules})
    s3 = {"bucket": bucket, "endpoint": minio_server.endpoint, "tags": {"team": "platform"}}
    etcd = {"endpoints": [minio_server.endpoint]}  # required, but never contacted
    config = {
        "clusters": [{"name": "prod", "store": "offsite", "etcd": etcd, "retention": {"keep_monthly": 12}}],
        "stores": [{"name": "offsite", "prefix": "etcd", "s3": s3 | key_files(tmp_path, ADMIN)}],
        "encryption": {"enabled": False},
    }
    (tmp_path / "etcd-dr.yaml").write_text(json.dumps(config, default=str))

    result = CommandLine(tmp_path)("config", "check", "--store", "offsite", "-o", "json")

    assert result.status == 0, result.err
    assert ['rule "expire"' in warning for warning in result.document["warnings"]] == ([True] if is_reported else [])
