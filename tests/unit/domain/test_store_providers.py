"""Tests for advice that depends on the store's provider."""

import pytest

from etcd_dr.domain.store_providers import delete_object_command
from etcd_dr.hints import hint


@pytest.mark.parametrize(
    ("url", "command"),
    [
        ("file:///backups/a b/c", "rm '/backups/a b/c'"),
        ("s3://backups/a b/c", "aws s3 rm 's3://backups/a b/c'"),
        ("gs://backups/a b/c", "gcloud storage rm 'gs://backups/a b/c'"),
        ("az://backups/a b/c", "az storage blob delete --account-name ACCOUNT --container-name backups --name 'a b/c'"),
    ],
)
def test_delete_command_uses_the_tool_of_the_provider(url, command):
    assert hint("Run:", delete_object_command(url)).splitlines()[-1].strip() == command
