"""Tests that settings are rejected if they would be valid only without some of their characters."""

from __future__ import annotations

from datetime import timedelta

import click
import pytest

from etcd_dr.cli.objects.options import ObjectSelectionOptions, parse_selection
from etcd_dr.cli.parameters import NON_NEGATIVE, SECONDS
from etcd_dr.cli.snapshots.save import parse_labels
from etcd_dr.config.durations import parse_duration
from etcd_dr.config.load import parse_config
from etcd_dr.config.model import Config
from etcd_dr.config.stores.argument import parse_store_url
from etcd_dr.errors import ConfigError, UsageError

KEEP_LAST = "ETCD_DR_CLUSTERS__PROD__RETENTION__KEEP_LAST"


def load(setting: str = "", *, endpoint: str = "http://a:1", top: str = "", **environment: str) -> Config:
    text = f"""\
{top}
stores: [{{name: disk, directory: {{path: /backups}}}}]
clusters:
  - name: prod
    store: disk
    etcd: {{endpoints: ["{endpoint}"]}}
    {setting}
"""
    return parse_config(text, environment, subject="etcd-dr.yaml")


@pytest.mark.parametrize(
    "text", ["1,5h", "1, 5h", "1 5h", "1 and 5h", "1 .5h", "1 m s", "1,000s", "P1,5D", ",1h", "1h,"]
)
def test_rejects_a_duration_with_a_misplaced_separator(text: str) -> None:
    with pytest.raises(ValueError, match="invalid duration"):
        parse_duration(text)


def test_decimal_comma_is_corrected_in_the_error() -> None:
    with pytest.raises(ConfigError, match=r"use 1\.5h"):
        load(ETCD_DR_CLUSTERS__PROD__OBJECTIVES__RPO="1,5h")


@pytest.mark.parametrize("text", [" 1h, 30m\r\n", "1h,30m", "1 h and 30 min", "1h, and 30m", "90\u00a0min"])
def test_accepts_separators_between_the_parts_of_a_duration(text: str) -> None:
    assert parse_duration(text) == timedelta(minutes=90)


@pytest.mark.parametrize("text", ["1.000", "10.000", "1_5", "1__", "1_0000", "1,000", "1 000"])
def test_rejects_a_count_that_would_lose_characters(text: str) -> None:
    for setting in (f"retention:\n      keep_last: {text}", f'retention: {{keep_last: "{text}"}}'):
        with pytest.raises(ConfigError, match="keep_last"):
            load(setting)
    with pytest.raises(ConfigError, match=r"keep_last|KEEP_LAST"):
        load(**{KEEP_LAST: text})


@pytest.mark.parametrize(("text", "count"), [("1_000", 1000), ("24.0", 24), ("1.0e+3", 1000)])
def test_accepts_an_unambiguous_count(text: str, count: int) -> None:
    assert load(f"retention: {{keep_last: {text}}}").clusters[0].retention.keep_last == count


def test_name_can_have_an_underscore_between_digits() -> None:
    assert load(ETCD_DR_STORES__DISK__PREFIX="2026_01").stores[0].prefix == "2026_01"


@pytest.mark.parametrize("text", ["1_5", "inf", "nan", "1,5"])
def test_rejects_a_malformed_number_in_a_flag(text: str) -> None:
    for number_type in (NON_NEGATIVE, SECONDS):
        with pytest.raises(click.BadParameter):
            number_type.convert(text, None, None)


@pytest.mark.parametrize(
    "url",
    [
        "s3://bucket/a?region=x&region=y",
        "s3://bucket/a\tb",
        "gs://bucket/a\nb",
        "s3://bucket/50%ad",
        "s3://bucket/a?ca_file=/%ff",
        "s3://bucket/a?endpoint=https://host?region=x",
    ],
)
def test_rejects_a_store_url_with_a_part_that_would_be_ignored(url: str) -> None:
    with pytest.raises(ValueError, match="URL"):
        parse_store_url(url)


@pytest.mark.parametrize("endpoint", ["http://a:1?b:2", "http://a:1#b", r"http://a\tb:1", "http://[::1]2:1"])
def test_rejects_an_endpoint_with_a_part_that_would_be_ignored(endpoint: str) -> None:
    with pytest.raises(ConfigError, match="invalid endpoint"):
        load(endpoint=endpoint)


@pytest.mark.parametrize("address", ["[]:1", "[[::1]:1", "host]:1"])
def test_rejects_a_listen_address_with_stray_brackets(address: str) -> None:
    with pytest.raises(ConfigError, match="invalid listen address"):
        load(top=f'operator: {{listen: "{address}"}}')


def test_rejects_two_values_for_one_label() -> None:
    with pytest.raises(UsageError):
        parse_labels(["change=1", "change=2"])


@pytest.mark.parametrize(
    "options",
    [ObjectSelectionOptions(namespace=[""]), ObjectSelectionOptions(kind=[","]), ObjectSelectionOptions(selector=[""])],
)
def test_empty_filter_does_not_select_every_object(options: ObjectSelectionOptions) -> None:
    with pytest.raises(UsageError):
        parse_selection(options)
