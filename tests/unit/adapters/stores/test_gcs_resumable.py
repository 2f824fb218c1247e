"""Uploads to a Cloud Storage service that persists only a part of some chunks."""

import random
from collections.abc import Iterator
from itertools import repeat

import pytest

from contract.store_admins import SimulatedGcsAdmin
from etcd_dr.adapters.stores.gcs import client
from etcd_dr.errors import StoreError, StoreUnreachable
from real.store_settings import MIB, upload

BODY = random.Random(1).randbytes(MIB + 1000)
"""Two complete parts and a short final part."""


@pytest.fixture
def admin(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> SimulatedGcsAdmin:
    monkeypatch.setattr(client, "_MAX_DELAY_SECONDS", 0.01)
    return SimulatedGcsAdmin(request)


@pytest.mark.parametrize("size_bytes", [MIB, len(BODY)])
@pytest.mark.parametrize(
    "limits",
    [
        pytest.param([MIB // 4], id="half"),
        pytest.param([43], id="unaligned"),
        pytest.param([0, 0, None, 0, 0], id="nothing"),
        pytest.param([100_000] * 20, id="repeatedly"),
        pytest.param([None, None, 10, 0, 10], id="final chunk"),
    ],
)
def test_resends_the_rest_of_a_chunk(admin: SimulatedGcsAdmin, limits: list[int | None], size_bytes: int) -> None:
    admin.cloud.chunk_limits = iter(limits)

    entry = upload(admin.store, "data", BODY[:size_bytes])

    assert entry.size_bytes == size_bytes
    assert admin.cloud.find("data").body == BODY[:size_bytes]


def test_resends_the_rest_of_a_large_object_that_fits_in_one_part(admin: SimulatedGcsAdmin) -> None:
    admin.cloud.chunk_limits = iter([0, MIB])

    upload(admin.open(part_size_bytes=16 * MIB), "data", 9 * BODY)

    assert admin.cloud.find("data").body == 9 * BODY


def test_fails_if_the_upload_never_makes_progress(admin: SimulatedGcsAdmin) -> None:
    admin.cloud.chunk_limits = repeat(0)

    with pytest.raises(StoreUnreachable, match="no progress"):
        upload(admin.open(retry_timeout="1ms"), "data", BODY)


@pytest.mark.parametrize(("replacement", "message"), [(b"", "cannot continue"), (b"oops", "checksum")])
def test_leaves_no_object_if_persisted_data_changes(admin: SimulatedGcsAdmin, replacement: bytes, message: str) -> None:
    def damage_first_chunk() -> Iterator[int | None]:
        yield None
        [pending] = admin.cloud.uploads.values()
        pending.body[:4] = replacement
        yield 0

    admin.cloud.chunk_limits = damage_first_chunk()

    with pytest.raises(StoreError, match=message):
        upload(admin.store, "data", BODY)

    assert admin.cloud.versions == []
