"""Values that kube-apiserver has compressed."""

from __future__ import annotations

import pytest

from builders.workloads import DELETING, compressed, entry, make
from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.keys.kubernetes import find_kubernetes_content
from etcd_dr.domain.objects import compression
from etcd_dr.domain.objects.stored import may_be_terminating, read_object

KEY, VALUE = entry(make("ConfigMap", "settings", annotations={"note": "x" * 1024}, **DELETING))


def test_compressed_object_reads_like_the_original():
    value = compressed(VALUE)

    assert read_object(KEY, value) == read_object(KEY, VALUE)
    assert may_be_terminating(value)
    assert find_kubernetes_content([KeyVersion(KEY, 2, value)]).example_key == KEY


@pytest.mark.parametrize("position", range(4, 24))
def test_damaged_or_truncated_value_is_not_an_object(position):
    value = compressed(VALUE)
    flipped = value[:position] + bytes([value[position] ^ 1]) + value[position + 1 :]

    assert read_object(KEY, flipped) is None
    assert read_object(KEY, value[:position]) is None


def test_value_is_not_expanded_beyond_the_limit(monkeypatch):
    monkeypatch.setattr(compression, "_MAX_BYTES", 100)

    assert read_object(KEY, compressed(VALUE)) is None
