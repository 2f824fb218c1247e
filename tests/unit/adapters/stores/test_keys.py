"""Tests for the validation of object keys, which must be safe to append to a path."""

from __future__ import annotations

from pathlib import PurePosixPath

import pytest
from hypothesis import given
from hypothesis import strategies as st

from etcd_dr.adapters.stores.object_keys import MAX_KEY_BYTES, MAX_SEGMENT_BYTES, is_valid_key, is_valid_segment
from etcd_dr.domain.layout import ClusterLayout, SnapshotId

SPECIAL_CHARACTER_TEXT = st.text(alphabet="./\\~ a\0\n\u202e\udc80é", max_size=12)


@given(st.one_of(st.text(max_size=40), SPECIAL_CHARACTER_TEXT))
def test_valid_keys_are_printable_relative_paths_without_hidden_segments(text: str) -> None:
    """A key must not escape the store's root or contain terminal control characters."""
    assert is_valid_key(text) is (
        all(map(is_valid_segment, text.split("/"))) and len(text.encode(errors="replace")) <= 1024
    )
    if is_valid_key(text):
        path = PurePosixPath(text)
        assert not path.is_absolute()
        assert str(path) == text
        assert not any(part.startswith(".") for part in path.parts)
        assert text.isprintable()
        assert len(text.encode()) <= MAX_KEY_BYTES


def test_limits_count_bytes() -> None:
    """The letter é takes two bytes in UTF-8."""
    assert is_valid_key("é" * (MAX_SEGMENT_BYTES // 2))
    assert not is_valid_key("é" * (MAX_SEGMENT_BYTES // 2) + "x")
    assert is_valid_key("/".join(["x" * 127] * 8))
    assert not is_valid_key("/".join(["x" * 128] * 8))


def test_layout_keys_are_valid_for_the_longest_cluster_name() -> None:
    layout = ClusterLayout(prefix="backups/of/everything", cluster="c" * 63)
    snapshot_id = SnapshotId.parse("20260820T030000Z-9f2c41d07b6a")

    for key in (layout.marker, layout.data(snapshot_id), layout.manifest(snapshot_id), layout.pin(snapshot_id)):
        assert is_valid_key(key)


@pytest.mark.parametrize(
    ("key", "is_allowed"),
    [
        pytest.param("prod//x.db", True, id="double slash"),
        pytest.param("/x.db", True, id="leading slash"),
        pytest.param("prod/", False, id="folder marker created by a web console"),
        pytest.param("prod//.x", False, id="hidden segment"),
    ],
)
def test_keys_of_other_tools_may_have_empty_segments(key: str, is_allowed: bool) -> None:
    assert not is_valid_key(key)
    assert is_valid_key(key, allow_empty_segments=True) is is_allowed
