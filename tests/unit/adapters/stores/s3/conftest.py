"""Provides a bucket on an in-process S3 server."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from real.store_settings import ServedBucket


@pytest.fixture
def bucket(tmp_path: Path) -> Iterator[ServedBucket]:
    with ServedBucket(tmp_path) as served:
        yield served
