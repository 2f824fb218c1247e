"""Tests for the probe of create-only writes."""

from unittest.mock import Mock

import pytest

from etcd_dr.adapters.stores.probe import probe_guarantees
from etcd_dr.errors import ObjectExists, ObjectLocked, StoreDenied, StoreUnreachable
from etcd_dr.ports.object_store import StoreGuarantees


def probe(write_results: list[Exception | None], *, delete: Mock) -> StoreGuarantees:
    create = Mock(side_effect=write_results)
    return probe_guarantees("probe", create=create, delete=delete, describe_locking=lambda: (False, "no lock"))


@pytest.mark.parametrize(("second_write", "is_enforced"), [(ObjectExists("exists"), True), (None, False)])
def test_second_write_determines_the_guarantee(second_write: Exception | None, is_enforced: bool) -> None:
    delete = Mock()

    guarantees = probe([None, second_write], delete=delete)

    assert guarantees.put_if_absent == is_enforced
    assert guarantees.can_write is True
    delete.assert_called_once_with("probe")


def test_denied_write_is_reported_as_read_only_access() -> None:
    guarantees = probe([StoreDenied("denied")], delete=Mock())

    assert guarantees.put_if_absent is False
    assert guarantees.can_write is False


def test_credentials_that_can_create_but_not_overwrite_are_not_read_only() -> None:
    assert probe([None, StoreDenied("denied")], delete=Mock()).can_write


def test_probe_succeeds_if_its_object_cannot_be_deleted() -> None:
    assert probe([None, ObjectLocked("locked")], delete=Mock(side_effect=ObjectLocked("locked"))).put_if_absent


@pytest.mark.parametrize(("error", "can_delete"), [(StoreDenied("denied"), False), (ObjectLocked("locked"), True)])
def test_only_a_denied_deletion_is_attributed_to_the_credentials(error: Exception, can_delete: bool) -> None:
    assert probe([None, ObjectExists("exists")], delete=Mock(side_effect=error)).can_delete is can_delete


def test_outage_is_an_error() -> None:
    with pytest.raises(StoreUnreachable):
        probe([None, StoreUnreachable("timed out")], delete=Mock())
