from __future__ import annotations

from functools import cache

import pytest

from etcd_dr.domain.nodes.talos_documents import load_documents


@cache
def _load_once(body: bytes) -> list[object]:
    return list(load_documents(body))


@pytest.fixture
def cached_yaml(monkeypatch: pytest.MonkeyPatch) -> None:
    """Parse each Talos machine configuration only once, because parsing would dominate the run time."""
    monkeypatch.setattr("etcd_dr.domain.nodes.talos_documents.load_documents", _load_once)
