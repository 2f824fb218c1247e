"""What the chart checks before helm installs: never more than the program itself refuses."""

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
from etcd_dr.config.stores import S3Section, StoreSection
from etcd_dr.errors import RecipientInvalid
from tools.chart_checks import CHECKS

FOUND: dict[str, Any] = yaml.safe_load(CHECKS.read_text(encoding="utf-8"))


def _lets_through(kind: str, text: str) -> bool:
    found = FOUND["kinds"][kind]
    is_excepted = any(re.search(each, text) for each in found.get("but", ()))
    return re.fullmatch(found["pattern"], text) is not None and not is_excepted


def _reads(parse: Callable[[Any], object], said: object) -> bool:
    try:
        parse(said)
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
def test_every_schedule_that_the_program_reads_is_let_through(at: int, field: str) -> None:
    text = " ".join(field if place == at else "*" for place in range(5))

    assert _lets_through("cron", text) or not _reads(normalize_cron, text)


def test_durations_are_told_as_the_program_does() -> None:
    """`6m` is half a year to restic, so a long duration refuses it."""
    for parts in product(["0", "6", "1.5 ", "200"], ["s", "m", "H", "days", "min", "M", "x"], ["", "2h", " 5 d"]):
        text = "".join(parts)
        is_read = _reads(parse_duration, text)
        assert _lets_through("duration", text) is is_read, text
        assert _lets_through("positive_duration", text) is (is_read and bool(parse_duration(text))), text
    for text in map("".join, product(["1", "6", "60", "200"], ["m", "min", "d", "h"], ["", "2h", " 5 d", "30s"])):
        assert _lets_through("long_duration", text) is _reads(parse_long_duration, text), text


def test_day_that_never_comes_is_told_as_the_program_does() -> None:
    """Where a weekday is named too, either of them is enough."""
    for day, months, weekday in product(range(29, 32), ["2", "feb,04", "SEP", "04,12"], "*?1"):
        text = f"0 3 {day} {months} {weekday}"
        assert _lets_through("cron", text) is _reads(normalize_cron, text), text


@pytest.mark.parametrize(
    ("section", "beside", "field", "text", "kind"),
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
def test_unusual_text_that_the_program_takes_is_let_through(
    section: Any, beside: dict[str, Any], field: str, text: str, kind: str
) -> None:
    """What a person would not write, and the program reads all the same."""
    is_list = field in ("endpoints", "trusted_addresses")
    section.model_validate({**beside, field: [text] if is_list else text})

    assert _lets_through(kind, text)


@pytest.mark.parametrize(
    ("text", "is_right"),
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
def test_recipients_are_read_as_the_operator_reads_them(text: str, is_right: bool) -> None:
    assert _lets_through("recipient", text) is _reads(parse_recipients, [text]) is is_right
