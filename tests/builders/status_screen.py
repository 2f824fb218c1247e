"""The requirements that every screen of `etcd-dr status` meets."""

from __future__ import annotations

from builders.repetition import repeated_statements

SCREEN_LINES = 24


def assert_fits_one_screen(screen: str, *, starts_with: str = "") -> None:
    """Assert that the output, captured without wrapping, is at most one screen long and says each thing once."""
    assert screen.startswith(starts_with), screen
    assert repeated_statements(screen) == [], screen
    assert len(screen.splitlines()) <= SCREEN_LINES, screen
