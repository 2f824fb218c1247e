"""The Helm chart's validation must accept every value that etcd-dr accepts."""

from __future__ import annotations

import re
from collections.abc import Callable
from itertools import product
from typing import Any

import pytest
import yaml
from hypothesis import given
from hypothesis import strategies as st

from etcd_dr.adapters.codec.age import parse_recipients
from etcd_dr.config.cluster import ClusterSection, RetentionSection, ScheduleSection, normalize_cron
from etcd_dr.config.connections import EtcdSection
from etcd_dr.config.durations import parse_duration, parse_long_duration
from etcd_dr.config.model import NotificationSection, PageSection, ProxySection
from etcd_dr.config.stores.s3 import S3Section
from etcd_dr.config.stores.section import StoreSection
from etcd_dr.errors import RecipientInvalid
from tools.chart_checks import CHECKS

CHART_RULES: dict[str, Any] = yaml.safe_load(CHECKS.read_text(encoding="utf-8"))


def chart_accepts(kind: str, text: str) -> bool:
    rule = CHART_RULES["kinds"][kind]
    is_excluded = any(re.search(pattern, text) for pattern in rule.get("but", ()))
    return re.fullmatch(rule["pattern"], text) is not None and not is_excluded


def parser_accepts(parse: Callable[[Any], object], value: object) -> bool:
    try:
        parse(value)
    except (ValueError, RecipientInvalid):
        return False
    return True


_NUMBER = st.integers(0, 61).map(str) | st.sampled_from(["05", "*", "L", "LW", "MON", "sun", "JAN", "dec", "5L"])
_TERM = st.one_of(
    _NUMBER,
    st.tuples(_NUMBER, _NUMBER).map("-".join),
    st.tuples(_NUMBER, st.integers(0, 9).map(str)).map("/".join),
    st.tuples(_NUMBER, st.integers(0, 6).map(str)).map("#".join),
    st.tuples(_NUMBER, _NUMBER, st.sampled_from("123")).map(lambda parts: f"{parts[0]}-{parts[1]}/{parts[2]}"),
)
_FIELD = st.lists(_TERM, min_size=1, max_size=3).map(",".join)


@given(st.integers(0, 4), _FIELD)
def test_chart_accepts_every_valid_cron_expression(position: int, field: str) -> None:
    text = " ".join(field if index == position else "*" for index in range(5))

    assert chart_accepts("cron", text) or not parser_accepts(normalize_cron, text)


def test_chart_and_parser_agree_on_durations() -> None:
    """Long durations reject `6m`, which means six months in restic."""
    for parts in product(["0", "6", "1.5 ", "200"], ["s", "m", "H", "days", "min", "M", "x"], ["", "2h", " 5 d"]):
        text = "".join(parts)
        is_valid = parser_accepts(parse_duration, text)
        assert chart_accepts("duration", text) is is_valid, text
        assert chart_accepts("positive_duration", text) is (is_valid and bool(parse_duration(text))), text
    for text in map("".join, product(["1", "6", "60", "200"], ["m", "min", "d", "h"], ["", "2h", " 5 d", "30s"])):
        assert chart_accepts("long_duration", text) is parser_accepts(parse_long_duration, text), text


def test_chart_and_parser_agree_on_impossible_dates() -> None:
    """If a cron expression also specifies a weekday, either the day or the weekday can match."""
    for day, months, weekday in product(range(29, 32), ["2", "feb,04", "SEP", "04,12"], "*?1"):
        text = f"0 3 {day} {months} {weekday}"
        assert chart_accepts("cron", text) is parser_accepts(normalize_cron, text), text


@pytest.mark.parametrize(
    ("section", "required_fields", "field", "text", "kind"),
    [
        (EtcdSection, {}, "endpoints", "HTTPS://[::1]:2379/", "endpoint"),
        (EtcdSection, {}, "endpoints", "http://etcd-0.etcd.svc:02379", "endpoint"),
        (S3Section, {"bucket": "abc"}, "endpoint", "http://minio", "server"),
        (S3Section, {"bucket": "abc"}, "endpoint", "https://host:9000/path?x=y", "server"),
        (StoreSection, {"name": "a", "s3": {"bucket": "abc"}}, "prefix", "//etcd/.hidden/..x/", "prefix"),
        (StoreSection, {"name": "a", "s3": {"bucket": "abc"}}, "prefix", "", "prefix"),
        (NotificationSection, {"name": "chat"}, "url", "https://user:word@host/hook", "secret_url"),
        (ProxySection, {}, "trusted_addresses", "10.0.0.0/255.255.255.0", "network"),
        (ProxySection, {}, "trusted_addresses", "::1", "network"),
        (PageSection, {}, "base_path", "/a/b~c/", "base_path"),
        (ScheduleSection, {"cron": "@daily"}, "time_zone", "America/Argentina/Buenos_Aires", "time_zone"),
        (ScheduleSection, {"cron": "@daily"}, "time_zone", "Etc/GMT+5", "time_zone"),
        (ScheduleSection, {"cron": "@daily"}, "time_zone", "EST5EDT", "time_zone"),
        (ScheduleSection, {}, "cron", "  0  4 * * 7 ", "cron"),
        (ScheduleSection, {}, "cron", "@every 6h", "cron"),
        (ScheduleSection, {}, "cron", "0 4 ? * MON", "cron"),
        (ScheduleSection, {"cron": "@daily"}, "jitter", "5 Min", "duration"),
        (RetentionSection, {}, "keep_within", " 1 h 30 m", "long_duration"),
        (ClusterSection, {"store": "b", "talos": {}}, "name", "0", "cluster_name"),
        (ClusterSection, {"store": "b", "talos": {}}, "name", "a" * 63, "cluster_name"),
    ],
    ids=str,
)
def test_chart_accepts_unusual_but_valid_values(
    section: Any, required_fields: dict[str, Any], field: str, text: str, kind: str
) -> None:
    is_list = field in ("endpoints", "trusted_addresses")
    section.model_validate({**required_fields, field: [text] if is_list else text})

    assert chart_accepts(kind, text)


@pytest.mark.parametrize(
    ("text", "is_valid"),
    [
        ("age1zz2gkz8jlxxk46fkmndsvzg2n3yv07668dytmh996k4lvd8a9ezqxj9tw2", True),
        (" age1zz2gkz8jlxxk46fkmndsvzg2n3yv07668dytmh996k4lvd8a9ezqxj9tw2\n", True),
        ("ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIJmHMXxVHEDBVGTZSTzbY2fsHNYLHGPJKWUvXrQvVB7n  me@host", True),
        ("age1yubikey1qwt50d05nh5vutpdzmlg5wn80xq5negm4uj9ghv0snvdd3yysf5yw3rhl3t", True),
        ("age1qth...", False),
        ("age1", False),
        ("AGE-SECRET-KEY-1QQQQQQQQQQQQQQQQQQQQQQQQQQQQQQQQQQQQQQQQQQQQQQQQQQQ", False),
    ],
)
def test_chart_and_parser_agree_on_recipients(text: str, is_valid: bool) -> None:
    assert chart_accepts("recipient", text) is parser_accepts(parse_recipients, [text]) is is_valid
