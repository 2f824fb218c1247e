"""Parses each Talos machine configuration only once, because parsing would dominate the time of the Talos tests."""

from __future__ import annotations

from copy import deepcopy
from functools import lru_cache

import pytest

from etcd_dr.domain.yaml_loader import load_documents, load_yaml

_load_documents = lru_cache(lambda text: list(load_documents(text)))
_load_yaml = lru_cache(load_yaml)


@pytest.fixture
def cached_yaml(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(
        "etcd_dr.domain.talos.config_documents.load_documents", lambda text: deepcopy(_load_documents(text))
    )
    monkeypatch.setattr("etcd_dr.adapters.talos.node.load_yaml", lambda text: deepcopy(_load_yaml(text)))
