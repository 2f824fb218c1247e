"""Generate charts/etcd-dr/files/checks.yaml: `python -m tools.chart_checks`.

The chart uses this file to validate `config` before Helm installs anything. A JSON schema can only report "does not
match pattern". A chart template therefore checks schedules, durations, time zones, names and addresses, and suggests
how to fix invalid values.

The format of each configuration field is detected by testing example values. A field is assigned a format if it accepts
the format's valid examples and rejects its invalid examples, so new fields are covered automatically.

The pattern of a format must accept every value that etcd-dr accepts. It is harmless if the pattern also accepts an
invalid value, because the new pod then fails to start and the old pod keeps running.
"""

from __future__ import annotations

import dataclasses
import functools
import operator
import re
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from importlib.resources import files
from itertools import combinations, groupby
from pathlib import Path
from typing import Any, get_args, get_origin

import yaml
from cronsim.cronsim import SYMBOLIC_DAYS, SYMBOLIC_MONTHS
from pydantic import ValidationError

from etcd_dr.config.cluster import CRON_ALIASES, ClusterSection, TripwireSection, normalize_cron, shortest_gap
from etcd_dr.config.connections import ControlPlaneSection, EtcdSection
from etcd_dr.config.durations import parse_duration
from etcd_dr.config.fields import Section
from etcd_dr.config.helm_values import CREDENTIAL_ASSIGNMENTS, DEFAULT_SECRET_KEYS
from etcd_dr.config.model import Config, LeaseSection, NotificationSection, PageSection
from etcd_dr.config.stores.azure import AzureSection
from etcd_dr.config.stores.gcs import GcsSection
from etcd_dr.config.stores.s3 import S3Section
from etcd_dr.config.stores.section import StoreSection
from tools.chart_schema import FOREIGN_VALUE_NAMES, find_section_type, sections_with_defaults

CHECKS = Path(__file__).resolve().parents[1] / "charts" / "etcd-dr" / "files" / "checks.yaml"
_HEADER = (
    "# Generated from the configuration models by `python -m tools.chart_checks`. Read by templates/_checks.tpl.\n"
)


@dataclass(frozen=True, slots=True, kw_only=True)
class ValueFormat:
    """The validation rules for a type of configuration value, such as a duration.

    - `special_cases` maps regexes for common mistakes to error messages, which override `message`.
    - `separator` is a regex that splits a string into values. Any captured text is kept as part of the next value.
    - `multiple_of` requires a duration to be a multiple of this number of seconds.
    - `is_secret` omits the value from error messages, because the user may have entered a secret by mistake.
    """

    pattern: str
    message: str
    valid_examples: tuple[str, ...] = ()
    invalid_examples: tuple[str, ...] = ()
    special_cases: Mapping[str, str] = dataclasses.field(default_factory=dict)
    separator: str = ""
    multiple_of: int = 0
    is_secret: bool = False


_CANDIDATE_UNITS = [
    "ms",
    "s",
    "sec",
    "m",
    "min",
    "h",
    "hr",
    "hour",
    "d",
    "day",
    "w",
    "week",
    "M",
    "mo",
    "month",
    "y",
    "year",
]
"""Candidate duration units. The chart accepts only the units that `parse_duration` accepts."""


_PORT = "0*(?:[0-9]{1,4}|[1-5][0-9]{4}|6[0-4][0-9]{3}|65[0-4][0-9]{2}|655[0-2][0-9]|6553[0-5])"
_OCTET = "(?:25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])"
_NETWORK = (
    rf"{_OCTET}(?:[.]{_OCTET}){{3}}(?:/0*(?:[1-9]|[12][0-9]|3[0-2]|[0-9]+[.][0-9.]+))?"
    "|[0-9A-Fa-f.]*:[^/]*(?:/0*[1-9][0-9]{0,2})?"
)
_NONZERO_OCTETS = "[0-9.]*[1-9][0-9.]*"
_UNBRACKETED_IPV6 = {
    r"(?i)^\s*https?://[0-9a-f.]*:[0-9a-f:.]*:": (
        "contains an IPv6 address without brackets; use the form https://[fd00::5]:2379"
    )
}


def _cron_field_pattern(number: str, *others: str) -> str:
    """Return the pattern for one cron field. It accepts cronsim's syntax, but does not reject descending ranges."""
    term = f"(?:(?:[*]|{number}(?:-{number})?)(?:/0*[1-9][0-9]*)?{''.join(f'|{other}' for other in others)})"
    return f"{term}(?:,{term})*"


def _cron_pattern() -> str:
    month = f"(?:0*(?:[1-9]|1[0-2])|{'|'.join(SYMBOLIC_MONTHS)})"
    weekday = f"(?:0*[0-7]|{'|'.join(SYMBOLIC_DAYS)})"
    fields = (
        _cron_field_pattern("0*[1-5]?[0-9]"),
        _cron_field_pattern("0*(?:1?[0-9]|2[0-3])"),
        _cron_field_pattern("0*(?:[1-9]|[12][0-9]|3[01])", "LW?(?:/0*[1-9][0-9]*)?"),
        _cron_field_pattern(month),
        _cron_field_pattern(weekday, "0*[0-7]L", f"{weekday}#0*[1-5]"),
    )
    five_fields = r"\s+".join(rf"(?:[?]|{field})" for field in fields)
    interval = rf"(?:@?every\s+)?(?:[0-9.]+\s*(?:{'|'.join(_seconds_by_unit())})\s*)+"
    return rf"(?i)^\s*(?:@?(?:{'|'.join(alias[1:] for alias in CRON_ALIASES)})|{interval}|{five_fields})\s*$"


def _cron_special_cases() -> dict[str, str]:
    """Return patterns that match common mistakes in cron schedules, mapped to their error messages.

    The patterns detect the syntax of other schedulers, and dates that do not exist. A nonexistent date is allowed if a
    weekday is also specified, because cron runs a job when either field matches.
    """

    def date_pattern(days: str, months: str) -> str:
        return rf"0*{days}(?:-0*3[01])?(?:/0*1)?(?:,0*{days})*\s+(?:{months})(?:,(?:{months}))*"

    short_months = "0*(?:2|4|6|9|11)|FEB|APR|JUN|SEP|NOV"
    nonexistent_date = f"{date_pattern('3[01]', '0*2|FEB')}|{date_pattern('31', short_months)}"
    return {
        r"^\s*(?:CRON_)?TZ=": "must not include a time zone; set time_zone at the same level as cron",
        r"^\s*[-0-9*,/?]+\s+(?:\S+\s+){4}\S+\s*$": (
            "has six fields, but seconds and years are not supported; use the five fields from minute to day of week"
        ),
        rf"(?i)^\s*\S+\s+\S+\s+(?:{nonexistent_date})\s+[*?]\S*\s*$": (
            "never runs, because that day does not exist in the specified months; use a day up to 28, or L for the "
            "last day of the month"
        ),
    }


def _intervals() -> list[dict[str, Any]]:
    """Return the intervals that a five-field cron expression can represent, shortest first."""
    intervals = []
    for minutes in range(1, 24 * 60 + 1):
        with suppress(ValueError):
            intervals.append({"seconds": minutes * 60, "fields": normalize_cron(f"{minutes}m")})
    return intervals


def _gaps() -> dict[str, float]:
    """Map common cron expressions to their shortest interval between runs, in seconds.

    A 0 in an expression stands for any fixed minute or hour.
    """
    common = ["* * * * *", "0 * * * *", "0 0 * * *", "0 0 * * 0", "0 0 1 * *"]
    common += [f"*/{minutes} * * * *" for minutes in range(1, 60)] + [f"0 */{hours} * * *" for hours in range(1, 24)]
    return {
        schedule: int(shortest_gap(normalize_cron(schedule)).total_seconds()) for schedule in [*CRON_ALIASES, *common]
    }


_BECH32_ALPHABET = "qpzry9x8gf2tvdw0s3jn54khce6mua7l"
_BECH32_GENERATORS = (0x3B6A57B2, 0x26508E6D, 0x1EA119FA, 0x3D4233DD, 0x2A1462B3)


def _checksum_tables() -> dict[str, Any]:
    """Return the lookup tables that the chart uses to verify an age key's Bech32 checksum (BIP 173).

    All values use the Bech32 alphabet. `begin` is the checksum state after the prefix `age`. `xor` contains the XOR of
    each pair of characters. `feedback` maps each shifted-out character to the value to XOR into the state.
    """

    def encode_state(state: int) -> str:
        return "".join(_BECH32_ALPHABET[state >> shift & 31] for shift in range(25, -1, -5))

    feedback = [
        functools.reduce(
            operator.xor, (generator for bit, generator in enumerate(_BECH32_GENERATORS) if letter >> bit & 1), 0
        )
        for letter in range(32)
    ]
    state = 1
    for value in [*(ord(char) >> 5 for char in "age"), 0, *(ord(char) & 31 for char in "age")]:
        state = (state & 0x1FFFFFF) << 5 ^ value ^ feedback[state >> 25]
    return {
        "begin": encode_state(state),
        "letters": _BECH32_ALPHABET,
        "xor": ["".join(_BECH32_ALPHABET[row ^ column] for column in range(32)) for row in range(32)],
        "feedback": [encode_state(value) for value in feedback],
    }


def _time_zone_pattern() -> str:
    """Return a pattern that matches the time zone names in the pinned version of the tzdata package."""
    names = sorted(files("tzdata").joinpath("zones").read_text(encoding="utf-8").split())
    alternatives = []
    for region, zones in groupby(names, key=lambda name: name.rpartition("/")[0]):
        locations = "|".join(re.escape(zone.rpartition("/")[2]) for zone in zones)
        alternatives.append(f"{re.escape(region)}/(?:{locations})" if region else locations)
    # Debian also provides the local zone, and a copy of every zone under posix/ and right/.
    return f"^(?:localtime|posixrules|(?:posix/|right/)?(?:{'|'.join(alternatives)}))$"


def _seconds_by_unit() -> dict[str, float]:
    seconds = {}
    for unit in _CANDIDATE_UNITS:
        with suppress(ValueError):
            seconds[unit] = parse_duration(f"1{unit}").total_seconds()
    return seconds


def _duration_pattern(*, is_positive: bool) -> str:
    """Return the pattern for a duration such as `1h30m`, with optional spaces.

    Units are case-insensitive, except that `M` is rejected because it means months.
    """
    unit_names = "|".join(unit for unit in _seconds_by_unit() if unit != "m")
    unit = f"(?:m|(?i:{unit_names})) *"
    part = rf"[0-9 ]+(?:\.[0-9 ]+)?{unit}"
    nonzero_part = rf"(?:[0-9 ]*[1-9][0-9 ]*(?:\.[0-9 ]+)?|[0-9 ]+\.[0-9 ]*[1-9][0-9 ]*){unit}"
    return rf"^\s*(?:{part})*{nonzero_part}(?:{part})*\s*$" if is_positive else rf"^\s*(?:{part})+\s*$"


def _value_formats() -> dict[str, ValueFormat]:
    """Return all value formats by name. If several formats match a field, the first is used."""
    duration = "is not a valid duration; use a value such as 30s, 5m, 1h30m or 7d"
    url = ValueFormat(
        pattern=r"^(?:https?://\S*)?$",
        message="is not a valid URL; use the form https://host/path",
        valid_examples=("https://example.com/etcd",),
        invalid_examples=("example.com/etcd",),
    )
    return {
        "bucket": ValueFormat(
            pattern=r"^(?:[A-Za-z0-9_-]*:)?[A-Za-z0-9._-]+$|^arn:[A-Za-z0-9_.:/-]+$",
            message="is not a valid bucket name; specify only the name, and set any path as prefix at the same "
            "level as s3",
            valid_examples=("backups", "platform:backups", "arn:aws:s3:eu-central-1:123456789012:accesspoint/backups"),
            invalid_examples=("s3://backups", "backups/etcd"),
        ),
        "azure_container": ValueFormat(
            pattern=r"^\s*[a-z0-9][a-z0-9-]{1,61}[a-z0-9]\s*$",
            message="is not a valid container name; use 3 to 63 lowercase letters, digits and hyphens, and set any "
            "path as prefix at the same level as azure",
        ),
        "azure_account": ValueFormat(
            pattern=r"^\s*[a-z0-9]{3,24}\s*$",
            message="is not a valid storage account name; use 3 to 24 lowercase letters and digits",
            is_secret=True,
        ),
        "gcs_bucket": ValueFormat(
            pattern=r"^\s*[A-Za-z0-9._-]+\s*$",
            message="is not a valid bucket name; specify only the name, and set any path as prefix at the same "
            "level as gcs",
        ),
        "listen": ValueFormat(
            pattern=r"^[^/]*:[0-9]{1,5}$",
            message="is not a valid listen address; use an address such as 127.0.0.1:9380",
            valid_examples=("127.0.0.1:9380", "[::]:9380", ":9380"),
            invalid_examples=("9380", "http://127.0.0.1:9380"),
        ),
        "cron": ValueFormat(
            pattern=_cron_pattern(),
            message="is not a valid cron expression; use five fields in quotes (minute, hour, day of month, month, "
            f'day of week), such as "0 */6 * * *", or one of {", ".join(CRON_ALIASES)}',
            valid_examples=("@daily", "0 */6 * * MON-FRI"),
            invalid_examples=("every hour", "0 */6 * *", "60 * * * *"),
            special_cases=_cron_special_cases(),
        ),
        "time_zone": ValueFormat(
            pattern=_time_zone_pattern(),
            message="is not a known time zone; use a name such as UTC or Europe/Berlin",
            valid_examples=("UTC", "Europe/Berlin"),
            invalid_examples=("CET/Berlin", "Europe/Berlni"),
        ),
        "positive_duration": ValueFormat(
            pattern=_duration_pattern(is_positive=True),
            message="is not a valid duration longer than 0s; use a value such as 30s, 5m, 1h30m or 7d",
            valid_examples=("30s", "1m30s"),
            invalid_examples=("5 moments", "0s", "m5"),
        ),
        "long_duration": ValueFormat(
            pattern=_duration_pattern(is_positive=False),
            message="is not a valid duration; use a value such as 180d or 36h",
            valid_examples=("180d", "90min", "1h30m"),
            invalid_examples=("5 moments", "6m"),
            special_cases={
                r"^\s*0*(?:[1-9][0-9]?|1[01][0-9]|120)\s*m\s*(?:[0-9. ]+(?:d|h|w)[a-z]*\s*)*$": (
                    "is ambiguous, because m means months in restic and minutes in etcd-dr; use days, such as 180d, "
                    "or min for minutes"
                )
            },
        ),
        "whole_days": ValueFormat(
            pattern=_duration_pattern(is_positive=True),
            message="must be a whole number of days; use a value such as 30d",
            multiple_of=86_400,
        ),
        "duration": ValueFormat(
            pattern=_duration_pattern(is_positive=False),
            message=duration,
            valid_examples=("0s", "1h30m"),
            invalid_examples=("5 moments", "m5"),
        ),
        "endpoint": ValueFormat(
            pattern=rf"(?i)^\s*https?://(?:\[[0-9a-f.]*:[0-9a-f:.]*(?:%[^\]]*)?\]|[^/@?#\s:\[\]]+)"
            rf":{_PORT}/?(?:[?#].*)?[\t\r\n]*$",
            message="is not a valid etcd endpoint; use the form https://host:port, such as https://10.0.0.1:2379",
            valid_examples=("https://10.0.0.1:2379",),
            invalid_examples=("10.0.0.1:2379", "https://10.0.0.1", "https://user:word@10.0.0.1:2379"),
            special_cases=_UNBRACKETED_IPV6,
            separator=",()",
        ),
        "server": ValueFormat(
            pattern=r"(?s)^https?://[^@]*$",
            message="is not a valid server URL; use https://host or https://host:port, without credentials",
            valid_examples=("https://s3.example.com:9000",),
            invalid_examples=("s3.example.com:9000", "https://key:word@s3.example.com:9000"),
            special_cases=_UNBRACKETED_IPV6,
        ),
        "url": url,
        "secret_url": ValueFormat(pattern=url.pattern, message=url.message, is_secret=True),
        "prefix": ValueFormat(
            pattern=r"^/*(?:(?:[^/.]|[.][^/.]|[.][.][^/])[^/]*(?:/|$))*/*$",
            message="is not a valid store prefix; use a prefix such as etcd/prod, without empty, '.' or '..' segments",
            valid_examples=("etcd/prod", "/etcd/"),
            invalid_examples=("a//b", "a/../b"),
        ),
        "base_path": ValueFormat(
            pattern=r"^(?:/[A-Za-z0-9._~-]+)*/*$",
            message="is not a valid base path; use a path such as /etcd-dr",
            valid_examples=("/etcd-dr", "/a/b"),
            invalid_examples=("etcd-dr", "/a b"),
            special_cases={r"/[.]{1,2}(?:/|$)": "must not contain '.' or '..' segments; use a path such as /etcd-dr"},
        ),
        "path": ValueFormat(
            pattern=r"(?s)^/.*$",
            message="is not an absolute path; use a path such as /etc/kubernetes/pki",
            valid_examples=("/etc/x",),
            invalid_examples=("etc/x", "/a/../b"),
            special_cases={r"/[.]{2}(?:/|$)": "must not contain '..' segments; use the resolved path"},
        ),
        "network": ValueFormat(
            pattern=f"^(?:{_NETWORK})$",
            message="is not a valid address or network, or matches every address; use a value such as 10.0.0.7 or "
            "10.0.0.0/24",
            valid_examples=("10.0.0.7", "10.0.0.0/24", "fd00::/8"),
            invalid_examples=("10.0.0.0/33", "0.0.0.0/0", "proxy"),
            special_cases={
                rf"^(?:[0-9]+[.]{_NONZERO_OCTETS}/8|[0-9]+[.][0-9]+[.]{_NONZERO_OCTETS}/16|(?:[0-9]+[.]){{3}}{_NONZERO_OCTETS}/24)$": (
                    "has host bits set; use either the address without a prefix length, or the network address, "
                    "such as 10.0.0.0/8"
                )
            },
        ),
        "header": ValueFormat(
            pattern="^[A-Za-z0-9-]{1,64}$",
            message="is not a valid HTTP header name; use a name such as X-Forwarded-User",
            valid_examples=("X-Forwarded-User",),
            invalid_examples=("X_User", "X-User:"),
        ),
        "host": ValueFormat(
            pattern=r"^[^-\s]\S*$",
            message="is not a valid host; use an IP address, a host name or a host alias from the ssh configuration",
            valid_examples=("10.0.0.1", "fe80::1%eth0"),
            invalid_examples=("a b", "-x", ""),
        ),
        "file_name": ValueFormat(
            pattern="^[^/.-][^/]*$",
            message="must be a file name without a directory; use a name such as etcd.yaml, and set the directory "
            "in manifests_dir",
            valid_examples=("etcd.yaml", "my etcd.yaml"),
            invalid_examples=("/a/etcd.yaml", ".etcd.yaml", ""),
        ),
        "cluster_name": ValueFormat(
            pattern=r"^[a-z0-9](?:[a-z0-9._-]{0,61}[a-z0-9])?$",
            message="is not a valid cluster name; use 1 to 63 lowercase letters, digits, '.', '_' or '-', starting "
            "and ending with a letter or digit, such as prod-1",
            valid_examples=("prod", "a.b_c-1"),
            invalid_examples=("Prod Cluster", "Prod", "-prod", "prod/"),
        ),
        "recipient": ValueFormat(
            pattern=r"^\s*(?:(?i:age1(?:[ac-hj-np-z02-9]{58}|[a-z0-9+._-]+1[ac-hj-np-z02-9]{6,}))"
            r"|(?:ssh-ed25519\s+AAAAC3NzaC1lZDI1NTE5AAAAI[A-Za-z0-9+/]{43}"
            r"|ssh-rsa\s+AAAAB3NzaC1yc2E[A-Za-z0-9+/]{100,}=*)(?:\s.*)?)\s*$",
            message="is not a valid recipient; use the complete public key from age-keygen (age1 followed by 58 "
            "characters), or an ssh-ed25519 or ssh-rsa public key. Do not use the private key",
            separator=r",\s*(age1|ssh-)",  # The comment of an SSH key may contain a comma.
            is_secret=True,
        ),
    }


def _when(condition: Mapping[str, str], requirement: Mapping[str, str], message: str) -> dict[str, Any]:
    return {"when": dict(condition), "then": dict(requirement), "mistake": message}


def _weighted_sum(
    section: type[Section], weights: Mapping[str, int], message: str, *, may_be_zero: bool = True
) -> dict[str, Any]:
    """Return a constraint requiring a non-negative weighted sum of duration fields."""
    defaults = {name: section.model_fields[name].default.total_seconds() for name in weights}
    return {"times": dict(weights), "usual": defaults, "may_be_zero": may_be_zero, "mistake": message}


_SET = "."
_UNSET = "^$"
_CONSTRAINTS: dict[type[Section], list[dict[str, Any]]] = {
    EtcdSection: [
        {"together": ["cert", "key"]},
        {"needs": ["password_file", "username"]},
        {"distinct": "endpoints"},
    ],
    S3Section: [
        {"together": ["access_key_file", "secret_key_file"]},
        {"together": ["object_lock_mode", "object_lock_for"]},
        {"needs": ["session_token_file", "access_key_file"]},
        _when({"sse_kms_key_id": _SET}, {"sse": "^aws:kms$"}, "has sse_kms_key_id; also set sse: aws:kms"),
        _when(
            {"sse": "^customer$"}, {"sse_customer_key_file": _SET}, "has sse: customer; also set sse_customer_key_file"
        ),
        _when(
            {"sse_customer_key_file": _SET},
            {"sse": "^customer$"},
            "has sse_customer_key_file; also set sse: customer",
        ),
        _when(
            {"credentials_file": _SET},
            {"access_key_file": _UNSET},
            "has both credentials_file and access_key_file; specify only one of them",
        ),
    ],
    GcsSection: [{"together": ["object_lock_mode", "object_lock_for"]}],
    AzureSection: [
        _when({first: _SET}, {second: _UNSET}, f"has both {first} and {second}; specify only one of them")
        for first, second in combinations(CREDENTIAL_ASSIGNMENTS["azure"], 2)
    ]
    + [
        {"together": ["object_lock_mode", "object_lock_for"]},
        _when(
            {"endpoint": _SET},
            {"endpoint": "^[^?;=#]*$"},
            "has parameters or credentials in endpoint; remove them, and use sas_token_file or connection_string_file",
        ),
    ],
    NotificationSection: [
        _when({"url": _SET}, {"url_file": _UNSET}, "has both url and url_file; specify only one of them"),
        _when(
            {"url": _UNSET, "url_file": _UNSET},
            {"format": "^pagerduty$"},
            "has neither url nor url_file; specify one of them",
        ),
        _when(
            {"format": "^pagerduty$"},
            {"routing_key_file": _SET},
            "has format: pagerduty; set routing_key_file to the file that contains the integration key",
        ),
        _when(
            {"routing_key_file": _SET},
            {"format": "^pagerduty$"},
            "has routing_key_file; also set format: pagerduty",
        ),
    ],
    StoreSection: [{"one": list(StoreSection.kinds())}],
    ControlPlaneSection: [
        _when(
            {"platform": "^(?:static-pod|systemd)$"},
            {"nodes": _SET},
            'has no nodes; specify them, such as nodes: [{name: cp1, address: "10.0.0.1"}]',
        ),
        _when(
            {"platform": "^local$"},
            {"local": _SET},
            "has platform: local; specify its directory with local: {root: …}",
        ),
        _when(
            {"platform": "^pods$"},
            {"pods.statefulset": "^([a-z0-9][a-z0-9-]*/)?[a-z0-9][a-z0-9.-]*$"},
            "has platform: pods; specify its StatefulSet with pods: {statefulset: NAMESPACE/NAME}",
        ),
        _when(
            {"platform": "^pods$"},
            {"nodes": "^$"},
            "has platform: pods, which uses the pods of the StatefulSet as nodes; remove nodes",
        ),
    ],
    ClusterSection: [
        _when(
            {"companions.node_files": _SET},
            {"control_plane": _SET},
            "has companions.node_files; configure the nodes in control_plane",
        ),
        _when(
            {"copies": _SET},
            {"watch": _UNSET},
            "has both copies and watch, but external backups cannot be copied to other stores; specify only one of them",
        ),
        _when(
            {"changes.enabled": "^true$"},
            {"watch": _UNSET},
            "has both changes.enabled and watch, but the change log cannot be used with external backups; specify "
            "only one of them",
        ),
        _when(
            {"changes.enabled": "^true$", "watch": _UNSET},
            {"etcd": _SET},
            "has changes.enabled, but the change log cannot be recorded through the Talos machine API; specify etcd "
            "with endpoints and a client certificate, or remove changes",
        ),
    ],
    PageSection: [
        _when(
            {"enabled": "true", "listen": r"^(?:[^1l\[]|1[^2]|12[^7]|\[:*\])", "proxy": _UNSET},
            {"token_file": _SET},
            "would be exposed without authentication; set page.secretName to a Secret with a token, and remove listen",
        )
    ],
    TripwireSection: [
        _weighted_sum(
            TripwireSection,
            {"within": 1, "interval": -2},
            "requires within to be at least twice the interval, so that two key counts can be compared; use values "
            "such as within: 1h and interval: 1m",
        )
    ],
    LeaseSection: [
        _weighted_sum(
            LeaseSection,
            {"duration": 1, "renew_deadline": -1, "request_timeout": -2},
            "could have two leaders at the same time, because duration must be longer than renew_deadline plus "
            "twice request_timeout; use values such as duration: 30s, renew_deadline: 20s and request_timeout: 4s",
            may_be_zero=False,
        ),
        _weighted_sum(
            LeaseSection,
            {"renew_deadline": 1, "retry_period": -2},
            "would lose the lease after one failed renewal, because renew_deadline must be at least twice "
            "retry_period; use values such as renew_deadline: 20s and retry_period: 5s",
        ),
    ],
}
"""Constraints between the fields of a section.

- `together`: Either both fields or neither must be set.
- `needs`: The first field requires the second.
- `one`: Exactly one of the fields must be set.
- `when`, `then`: If the fields in `when` match their patterns, the fields in `then` must also match.
- `times`: The weighted sum of the durations must not be negative.
- `distinct`: The list must not contain duplicates.
"""

_FORMAT_OVERRIDES: dict[str, Any] = {
    "encryption": {"recipients": "recipient"},
    "stores": {
        "s3": {"object_lock_for": "whole_days"},
        "azure": {"container": "azure_container", "account": "azure_account", "object_lock_for": "whole_days"},
        "gcs": {"bucket": "gcs_bucket", "object_lock_for": "whole_days"},
    },
}
"""Explicit formats for the fields whose format cannot be detected by testing example values.

These fields are validated only when the operator starts, or by the validator of their configuration section, or have a
format that no other field shares.
"""


class _NoAliasDumper(yaml.SafeDumper):
    def ignore_aliases(self, _data: Any) -> bool:
        return True


def checks_text() -> str:
    formats = _value_formats()
    values = yaml.safe_load((CHECKS.parents[1] / "values.yaml").read_text(encoding="utf-8"))
    checks = {
        "sections": dict(sections_with_defaults(values)),
        "other_names": FOREIGN_VALUE_NAMES,
        "credential_assignments": CREDENTIAL_ASSIGNMENTS,
        "default_secret_keys": DEFAULT_SECRET_KEYS,
        "kinds": {name: _serialize_format(value_format) for name, value_format in formats.items()},
        "config": _rules(Config, formats),
        "gaps": _gaps(),
        "intervals": _intervals(),
        "seconds": _seconds_by_unit(),
        "checksum": _checksum_tables(),
        "numbers": {
            **{day: number for number, day in enumerate(SYMBOLIC_DAYS)},
            **{month: number for number, month in enumerate(SYMBOLIC_MONTHS, start=1)},
        },
    }
    return _HEADER + yaml.dump(checks, Dumper=_NoAliasDumper, sort_keys=False, allow_unicode=True, width=1_000_000)


def _serialize_format(value_format: ValueFormat) -> dict[str, Any]:
    optional_fields = (
        ("but", dict(value_format.special_cases)),
        ("separator", value_format.separator),
        ("multiple_of", value_format.multiple_of),
        ("is_secret", value_format.is_secret),
    )
    return {
        "pattern": value_format.pattern,
        "mistake": value_format.message,
        **{key: value for key, value in optional_fields if value},
    }


def _rules(
    section: type[Section], formats: Mapping[str, ValueFormat], overrides: Mapping[str, Any] = _FORMAT_OVERRIDES
) -> dict[str, Any]:
    """Return the validation rules for a configuration section and its subsections.

    The rules cover field formats and cross-field constraints. For a list field, they apply to each entry.
    """
    section_rules: dict[str, Any] = {}
    for name, field in section.model_fields.items():
        if subsection := find_section_type(field.annotation):
            rules: Any = _rules(subsection, formats, overrides.get(name, {}))
        elif _is_file(field.annotation):
            rules = "file"
        else:
            rules = overrides.get(name) or next(
                (candidate for candidate in formats if _has_format(formats[candidate], section, name)), None
            )
            rules = "secret_url" if rules == "url" and not field.repr else rules
        if rules:
            section_rules[name] = rules
    return {**section_rules, "ties": _CONSTRAINTS[section]} if section in _CONSTRAINTS else section_rules


def _is_file(annotation: object) -> bool:
    return annotation is Path or any(map(_is_file, get_args(annotation)))


def _has_format(value_format: ValueFormat, section: type[Section], field: str) -> bool:
    return bool(value_format.valid_examples) and _matches_examples(
        section, field, valid=value_format.valid_examples, invalid=value_format.invalid_examples
    )


def _matches_examples(section: type[Section], field: str, *, valid: Iterable[str], invalid: Iterable[str]) -> bool:
    errors_for_valid = [_error_locations(section, field, text) for text in valid]
    if any((field,) in locations for locations in errors_for_valid):
        return False
    return all(_error_locations(section, field, text) - errors_for_valid[0] for text in invalid)


def _error_locations(section: type[Section], field: str, text: str) -> set[tuple[int | str, ...]]:
    is_list = get_origin(section.model_fields[field].annotation) is tuple
    try:
        section.model_validate({field: [text] if is_list else text})
    except ValidationError as error:
        return {detail["loc"][:1] for detail in error.errors() if detail["type"] != "missing"}
    return set()


if __name__ == "__main__":
    CHECKS.write_text(checks_text(), encoding="utf-8")
