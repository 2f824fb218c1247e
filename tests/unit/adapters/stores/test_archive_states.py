"""The archive states that only one provider has. See contract/test_object_states.py for the shared behavior."""

import pytest

from contract.store_admins import MockS3Admin, SimulatedAzureAdmin
from real.peers.s3_archive import ArchivedObject


@pytest.mark.parametrize(
    ("storage_class", "headers", "command"),
    [
        ("DEEP_ARCHIVE", {}, "--restore-request Days=7"),
        ("ColdArchive", {}, "--restore-request Days=7"),
        ("INTELLIGENT_TIERING", {"x-amz-archive-status": "ARCHIVE_ACCESS"}, "--restore-request '{}'"),
        ("GLACIER", {"x-amz-restore": 'ongoing-request="true"'}, "head-object"),
    ],
)
def test_offline_s3_object_has_a_hint(
    request: pytest.FixtureRequest, storage_class: str, headers: dict[str, str], command: str
) -> None:
    admin = MockS3Admin(request)
    admin.server.quirks.append(ArchivedObject("data", storage_class, headers))

    state = admin.store.head("data").archived

    assert command in state.next_step
    assert state.is_rehydrating == ("x-amz-restore" in headers)


@pytest.mark.parametrize("storage_class", ["GLACIER_IR", "INTELLIGENT_TIERING", "ARCHIVE"])
def test_readable_s3_object_is_not_archived(request: pytest.FixtureRequest, storage_class: str) -> None:
    admin = MockS3Admin(request)
    admin.store.put("data", b"x", if_absent=True)
    admin.server.quirks.append(ArchivedObject("data", storage_class, is_readable=True))

    assert admin.store.head("data").archived is None


def test_azure_reports_a_pending_rehydration(request: pytest.FixtureRequest) -> None:
    admin = SimulatedAzureAdmin(request)
    admin.cloud.add("data", b"x", {}).is_rehydrating = True
    admin.archive("data")

    [entry] = admin.store.list("")

    assert entry.archived.is_rehydrating
    assert admin.store.head("data").archived == entry.archived
