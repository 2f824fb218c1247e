"""Formatting of values for display."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

import pytest
from hypothesis import given
from hypothesis import strategies as st

from etcd_dr.domain.text import (
    collapse_whitespace,
    common_prefix,
    escape_unprintable,
    format_age,
    format_count,
    format_duration,
    format_rate,
    format_size,
    format_timeout,
    format_timestamp,
)

NOW = datetime(2026, 8, 20, 3, 0, tzinfo=UTC)


def test_sizes_are_decimal_with_two_digits() -> None:
    """The format matches etcdctl, so that the output of both tools is easy to compare."""
    small = {0: "0 B", 999: "999 B", 1000: "1.0 kB", 9949: "9.9 kB", 9999: "10 kB", 753_696: "754 kB"}
    texts = small | {999_600: "1.0 MB", 1_310_000_000: "1.3 GB", 5 * 10**18: "5000 PB"}

    assert {size: format_size(size) for size in texts} == texts


def test_durations_have_two_units_at_most() -> None:
    texts = {0: "0 s", 0.3: "0.3 s", 12: "12 s", 200: "3 min 20 s", 3600: "1 h", 14700: "4 h 5 min", 792000: "9 d 4 h"}

    assert {seconds: format_duration(timedelta(seconds=seconds)) for seconds in texts} == texts
    assert format_duration(-5) == "0 s"


def test_timeouts_are_rounded_to_whole_seconds() -> None:
    texts = {0.05: "0.05 s", 0.4871: "0.5 s", 0.99: "1 s", 1.41375: "1 s", 4.998: "5 s", 120: "120 s"}

    assert {seconds: format_timeout(seconds) for seconds in texts} == texts


def test_durations_are_rounded_up() -> None:
    texts = {
        0.41: "0.5 s",
        9.96: "10 s",
        59.2: "1 min",
        599.6: "10 min",
        3609: "1 h 1 min",
        86399: "1 d",
        86401: "1 d 1 h",
    }

    assert {seconds: format_duration(seconds) for seconds in texts} == texts


def test_ages_have_one_unit() -> None:
    """A unit is used only for values of at least two, which limits the rounding error."""
    texts = {0: "0s", 119: "119s", 120: "2m", 7199: "119m", 7200: "2h", 172_800: "2d", -0.5: "0s", -600: "in 10m"}

    assert {seconds: format_age(NOW - timedelta(seconds=seconds), now=NOW) for seconds in texts} == texts


def test_timestamps_are_converted_to_utc() -> None:
    assert format_timestamp(datetime.fromisoformat("2026-08-20T05:00:00+02:00")) == "2026-08-20 03:00:00 UTC"


def test_rate_is_omitted_if_no_time_elapsed() -> None:
    assert format_rate(158_000_000, 1.0) == "158 MB/s"
    assert format_rate(1_000_000, 0.0) == ""


def test_counts_use_the_correct_plural() -> None:
    assert format_count(1, "member") == "1 member"
    assert format_count(3, "member") == "3 members"
    assert format_count(2, "copy", "copies") == "2 copies"


@pytest.mark.parametrize("hostile", ["\x1b[2J", "\r", "\n", "\x07", "\u202e", "\x9b31m", "\t", "\udcff"])
def test_escapes_terminal_control_sequences(hostile: str) -> None:
    """An object name from a bucket must not be able to manipulate the terminal."""
    assert escape_unprintable(f"a{hostile}b").isprintable()
    assert escape_unprintable(f"a{hostile}b").startswith("a\\")


@given(st.text())
def test_any_text_becomes_printable(text: str) -> None:
    assert escape_unprintable(text).isprintable()
    assert escape_unprintable(escape_unprintable(text)) == escape_unprintable(text)


def test_collapses_multiline_output_into_one_line() -> None:
    """This includes escaped line breaks in JSON and in quoted strings."""
    assert (
        collapse_whitespace("1 error occurred:\n\t* deadline exceeded\n\n") == "1 error occurred: * deadline exceeded"
    )
    assert collapse_whitespace(r'{"err":"1 error occurred:\n\t* timeout"}') == '{"err":"1 error occurred: * timeout"}'
    assert (
        collapse_whitespace(r"(log \"{\\\"err\\\":\\\"a:\\\\n\\\\tb\\\"}\")") == r"(log \"{\\\"err\\\":\\\"a: b\\\"}\")"
    )
    assert collapse_whitespace(r"var-lib\x2detcd.mount") == r"var-lib\x2detcd.mount"
    assert collapse_whitespace("") == ""


@given(st.lists(st.text("ab", max_size=4), min_size=1, max_size=4))
def test_common_prefix_is_the_longest_prefix_of_all_texts(texts: list[str]) -> None:
    prefixes = [texts[0][:length] for length in range(len(texts[0]) + 1)]
    longest = [prefix for prefix in prefixes if all(text.startswith(prefix) for text in texts)][-1]

    assert common_prefix(texts) == longest
    assert common_prefix([text.encode() for text in texts]) == longest.encode()
