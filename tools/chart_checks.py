"""`python -m tools.chart_checks`: write charts/etcd-dr/files/checks.yaml, by which the chart reads `config` before helm installs.

A schema can only say "does not match pattern". So what is written in a way of its own (schedules, durations, time zones,
names, addresses) is checked by a template, whose message says what to write instead.

- Which field is of which kind is found by asking the configuration's models: a field is of a kind when it takes the
  kind's `right` and refuses its `wrong`. A new field is checked without a word here.
- A pattern takes at least what the program takes. What it lets through ends the new pod, and the old one goes on.
- What people bring from elsewhere, such as a sixth field of cron, has a sentence of its own (`but`).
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
from itertools import groupby
from pathlib import Path
from typing import Any, get_args, get_origin

import yaml
from cronsim.cronsim import SYMBOLIC_DAYS, SYMBOLIC_MONTHS
from pydantic import ValidationError

from etcd_dr.config.cluster import CRON_ALIASES, ClusterSection, TripwireSection, check_cron, shortest_gap
from etcd_dr.config.connections import ControlPlaneSection, EtcdSection
from etcd_dr.config.fields import Section, parse_duration
from etcd_dr.config.model import Config, LeaseSection, NotificationSection, PageSection
from etcd_dr.config.stores import S3Section, StoreSection
from tools.chart_schema import OTHER_NAMES, section_of, sections_with_defaults

CHECKS = Path(__file__).resolve().parents[1] / "charts" / "etcd-dr" / "files" / "checks.yaml"
_HEADER = (
    "# Generated from the configuration models by `python -m tools.chart_checks`. Read by templates/_checks.tpl.\n"
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Kind:
    """How something is written. `mistake` follows the place and the value in a message, and says what to write.

    `but`: patterns of what is refused with a mistake of its own, before `pattern` is asked.
    `separator`: where one text may hold several, a pattern of what stands between, whose group belongs to the next.
    `multiple_of`: seconds, of a duration. `is_secret`: the value may be one in the wrong place, and is not repeated.
    """

    pattern: str
    mistake: str
    right: tuple[str, ...] = ()
    wrong: tuple[str, ...] = ()
    but: Mapping[str, str] = dataclasses.field(default_factory=dict)
    separator: str = ""
    multiple_of: int = 0
    is_secret: bool = False


_UNITS = ["ms", "s", "sec", "m", "min", "h", "hr", "hour", "d", "day", "w", "week", "M", "mo", "month", "y", "year"]
"""Words that may be units; the program is asked which are."""


_PORT = "0*(?:[0-9]{1,4}|[1-5][0-9]{4}|6[0-4][0-9]{3}|65[0-4][0-9]{2}|655[0-2][0-9]|6553[0-5])"
_OCTET = "(?:25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])"
_NETWORK = (
    rf"{_OCTET}(?:[.]{_OCTET}){{3}}(?:/0*(?:[1-9]|[12][0-9]|3[0-2]|[0-9]+[.][0-9.]+))?"
    "|[0-9A-Fa-f.]*:[^/]*(?:/0*[1-9][0-9]{0,2})?"
)
_SOME = "[0-9.]*[1-9][0-9.]*"
_NO_BRACKETS = {
    r"(?i)^\s*https?://[0-9a-f.]*:[0-9a-f:.]*:": "contains an IPv6 address without brackets; use the form https://[fd00::5]:2379"
}


def _cron_field(number: str, *others: str) -> str:
    """Return the pattern of a field: what cronsim reads, and ranges that end before they begin."""
    term = f"(?:(?:[*]|{number}(?:-{number})?)(?:/0*[1-9][0-9]*)?{''.join(f'|{other}' for other in others)})"
    return f"{term}(?:,{term})*"


def _cron() -> str:
    month = f"(?:0*(?:[1-9]|1[0-2])|{'|'.join(SYMBOLIC_MONTHS)})"
    weekday = f"(?:0*[0-7]|{'|'.join(SYMBOLIC_DAYS)})"
    fields = (
        _cron_field("0*[1-5]?[0-9]"),
        _cron_field("0*(?:1?[0-9]|2[0-3])"),
        _cron_field("0*(?:[1-9]|[12][0-9]|3[01])", "LW?(?:/0*[1-9][0-9]*)?"),
        _cron_field(month),
        _cron_field(weekday, "0*[0-7]L", f"{weekday}#0*[1-5]"),
    )
    spelled = r"\s+".join(rf"(?:[?]|{field})" for field in fields)
    interval = rf"(?:@?every\s+)?(?:[0-9.]+\s*(?:{'|'.join(_units())})\s*)+"
    return rf"(?i)^\s*(?:@?(?:{'|'.join(alias[1:] for alias in CRON_ALIASES)})|{interval}|{spelled})\s*$"


def _cron_mistakes() -> dict[str, str]:
    """Return what other schedulers take, and days that never come (where a weekday is named, that one counts too)."""

    def only(days: str, months: str) -> str:
        return rf"0*{days}(?:-0*3[01])?(?:/0*1)?(?:,0*{days})*\s+(?:{months})(?:,(?:{months}))*"

    short = "0*(?:2|4|6|9|11)|FEB|APR|JUN|SEP|NOV"
    return {
        r"^\s*(?:CRON_)?TZ=": "must not include a time zone; set time_zone at the same level as cron",
        r"^\s*[-0-9*,/?]+\s+(?:\S+\s+){4}\S+\s*$": "has six fields, but seconds and years are not supported; use the five fields from minute to day of week",
        rf"(?i)^\s*\S+\s+\S+\s+(?:{only('3[01]', '0*2|FEB')}|{only('31', short)})\s+[*?]\S*\s*$": (
            "never runs, because that day does not exist in the specified months; use a day up to 28, or L for the "
            "last day of the month"
        ),
    }


def _intervals() -> list[dict[str, Any]]:
    """Return the intervals that five fields can mean, in seconds, the shortest one first."""
    found = []
    for minutes in range(1, 24 * 60 + 1):
        with suppress(ValueError):
            found.append({"seconds": minutes * 60, "fields": check_cron(f"{minutes}m")})
    return found


def _gaps() -> dict[str, float]:
    """Return the seconds between two runs of common schedules, with 0 for a single minute or hour."""
    common = ["* * * * *", "0 * * * *", "0 0 * * *", "0 0 * * 0", "0 0 1 * *"]
    common += [f"*/{minutes} * * * *" for minutes in range(1, 60)] + [f"0 */{hours} * * *" for hours in range(1, 24)]
    return {each: int(shortest_gap(check_cron(each)).total_seconds()) for each in [*CRON_ALIASES, *common]}


_LETTERS = "qpzry9x8gf2tvdw0s3jn54khce6mua7l"
_FEEDBACK = (0x3B6A57B2, 0x26508E6D, 0x1EA119FA, 0x3D4233DD, 0x2A1462B3)


def _checksum() -> dict[str, Any]:
    """Return the tables by which a template tells a mistyped age key: the checksum of bech32 (BIP 173), in its letters.

    `begin` is the state after `age`, `xor` has a row for each letter, and `feedback` what a letter that leaves adds.
    """

    def spelled(state: int) -> str:
        return "".join(_LETTERS[state >> shift & 31] for shift in range(25, -1, -5))

    feedback = [
        functools.reduce(operator.xor, (each for bit, each in enumerate(_FEEDBACK) if letter >> bit & 1), 0)
        for letter in range(32)
    ]
    state = 1
    for value in [*(ord(each) >> 5 for each in "age"), 0, *(ord(each) & 31 for each in "age")]:
        state = (state & 0x1FFFFFF) << 5 ^ value ^ feedback[state >> 25]
    return {
        "begin": spelled(state),
        "letters": _LETTERS,
        "xor": ["".join(_LETTERS[one ^ other] for other in range(32)) for one in range(32)],
        "feedback": [spelled(each) for each in feedback],
    }


def _time_zones() -> str:
    """Return the names of the release of tzdata that tests and image are locked to, region by region."""
    names = sorted(files("tzdata").joinpath("zones").read_text(encoding="utf-8").split())
    regions = groupby(names, key=lambda name: name.rpartition("/")[0])
    spelled = (
        f"{re.escape(region)}/(?:{'|'.join(re.escape(name.rpartition('/')[2]) for name in of_region)})"
        if region
        else "|".join(re.escape(name) for name in of_region)
        for region, of_region in regions
    )
    # Debian has every zone twice more, and the machine's own.
    return f"^(?:localtime|posixrules|(?:posix/|right/)?(?:{'|'.join(spelled)}))$"


def _units() -> dict[str, float]:
    """Return the seconds of each word that the program takes as a unit."""
    found = {}
    for unit in _UNITS:
        with suppress(ValueError):
            found[unit] = parse_duration(f"1{unit}").total_seconds()
    return found


def _durations(*, is_positive: bool) -> str:
    """Return the pattern of `1h30m`, in which spaces may stand anywhere. Capitals count in `M` alone, which is a month."""
    words = "|".join(unit for unit in _units() if unit != "m")
    unit = f"(?:m|(?i:{words})) *"
    part = rf"[0-9 ]+(?:\.[0-9 ]+)?{unit}"
    more = rf"(?:[0-9 ]*[1-9][0-9 ]*(?:\.[0-9 ]+)?|[0-9 ]+\.[0-9 ]*[1-9][0-9 ]*){unit}"
    return rf"^\s*(?:{part})*{more}(?:{part})*\s*$" if is_positive else rf"^\s*(?:{part})+\s*$"


def _kinds() -> dict[str, Kind]:
    """Return every kind by its name; of two that fit a field the first one counts."""
    duration = "is not a valid duration; use a value such as 30s, 5m, 1h30m or 7d"
    url = Kind(
        pattern=r"^(?:https?://\S*)?$",
        mistake="is not a valid URL; use the form https://host/path",
        right=("https://example.com/etcd",),
        wrong=("example.com/etcd",),
    )
    return {
        "bucket": Kind(
            pattern=r"^(?:[A-Za-z0-9_-]*:)?[A-Za-z0-9._-]+$|^arn:[A-Za-z0-9_.:/-]+$",
            mistake="is not a valid bucket name; specify only the name, and set any path as prefix at the same "
            "level as s3",
            right=("backups", "platform:backups", "arn:aws:s3:eu-central-1:123456789012:accesspoint/backups"),
            wrong=("s3://backups", "backups/etcd"),
        ),
        "listen": Kind(
            pattern=r"^[^/]*:[0-9]{1,5}$",
            mistake="is not a valid listen address; use an address such as 127.0.0.1:9380",
            right=("127.0.0.1:9380", "[::]:9380", ":9380"),
            wrong=("9380", "http://127.0.0.1:9380"),
        ),
        "cron": Kind(
            pattern=_cron(),
            mistake="is not a valid cron expression; use five fields in quotes (minute, hour, day of month, month, "
            f'day of week), such as "0 */6 * * *", or one of {", ".join(CRON_ALIASES)}',
            right=("@daily", "0 */6 * * MON-FRI"),
            wrong=("every hour", "0 */6 * *", "60 * * * *"),
            but=_cron_mistakes(),
        ),
        "time_zone": Kind(
            pattern=_time_zones(),
            mistake="is not a known time zone; use a name such as UTC or Europe/Berlin",
            right=("UTC", "Europe/Berlin"),
            wrong=("CET/Berlin", "Europe/Berlni"),
        ),
        "positive_duration": Kind(
            pattern=_durations(is_positive=True),
            mistake="is not a valid duration longer than 0s; use a value such as 30s, 5m, 1h30m or 7d",
            right=("30s", "1m30s"),
            wrong=("5 moments", "0s", "m5"),
        ),
        "long_duration": Kind(
            pattern=_durations(is_positive=False),
            mistake="is not a valid duration; use a value such as 180d or 36h",
            right=("180d", "90min", "1h30m"),
            wrong=("5 moments", "6m"),
            but={
                r"^\s*0*(?:[1-9][0-9]?|1[01][0-9]|120)\s*m\s*(?:[0-9. ]+(?:d|h|w)[a-z]*\s*)*$": (
                    "is ambiguous, because m means months in restic and minutes in etcd-dr; use days, such as 180d, "
                    "or min for minutes"
                )
            },
        ),
        "whole_days": Kind(
            pattern=_durations(is_positive=True),
            mistake="must be a whole number of days; use a value such as 30d",
            multiple_of=86_400,
        ),
        "duration": Kind(
            pattern=_durations(is_positive=False),
            mistake=duration,
            right=("0s", "1h30m"),
            wrong=("5 moments", "m5"),
        ),
        "endpoint": Kind(
            pattern=rf"(?i)^\s*https?://(?:\[[0-9a-f.]*:[0-9a-f:.]*(?:%[^\]]*)?\]|[^/@?#\s:\[\]]+):{_PORT}/?(?:[?#].*)?[\t\r\n]*$",
            mistake="is not a valid etcd endpoint; use the form https://host:port, such as https://10.0.0.1:2379",
            right=("https://10.0.0.1:2379",),
            wrong=("10.0.0.1:2379", "https://10.0.0.1", "https://user:word@10.0.0.1:2379"),
            but=_NO_BRACKETS,
            separator=",()",
        ),
        "server": Kind(
            pattern=r"(?s)^https?://[^@]*$",
            mistake="is not a valid server URL; use https://host or https://host:port, without credentials",
            right=("https://s3.example.com:9000",),
            wrong=("s3.example.com:9000", "https://key:word@s3.example.com:9000"),
            but=_NO_BRACKETS,
        ),
        "url": url,
        "secret_url": Kind(pattern=url.pattern, mistake=url.mistake, is_secret=True),
        "prefix": Kind(
            pattern=r"^/*(?:(?:[^/.]|[.][^/.]|[.][.][^/])[^/]*(?:/|$))*/*$",
            mistake="is not a valid store prefix; use a prefix such as etcd/prod, without empty, '.' or '..' segments",
            right=("etcd/prod", "/etcd/"),
            wrong=("a//b", "a/../b"),
        ),
        "base_path": Kind(
            pattern=r"^(?:/[A-Za-z0-9._~-]+)*/*$",
            mistake="is not a valid base path; use a path such as /etcd-dr",
            right=("/etcd-dr", "/a/b"),
            wrong=("etcd-dr", "/a b"),
            but={r"/[.]{1,2}(?:/|$)": "must not contain '.' or '..' segments; use a path such as /etcd-dr"},
        ),
        "path": Kind(
            pattern=r"(?s)^/.*$",
            mistake="is not an absolute path; use a path such as /etc/kubernetes/pki",
            right=("/etc/x",),
            wrong=("etc/x", "/a/../b"),
            but={r"/[.]{2}(?:/|$)": "must not contain '..' segments; use the resolved path"},
        ),
        "network": Kind(
            pattern=f"^(?:{_NETWORK})$",
            mistake="is not a valid address or network, or matches every address; use a value such as 10.0.0.7 or "
            "10.0.0.0/24",
            right=("10.0.0.7", "10.0.0.0/24", "fd00::/8"),
            wrong=("10.0.0.0/33", "0.0.0.0/0", "proxy"),
            but={
                rf"^(?:[0-9]+[.]{_SOME}/8|[0-9]+[.][0-9]+[.]{_SOME}/16|(?:[0-9]+[.]){{3}}{_SOME}/24)$": (
                    "has host bits set; use either the address without a prefix length, or the network address, "
                    "such as 10.0.0.0/8"
                )
            },
        ),
        "header": Kind(
            pattern="^[A-Za-z0-9-]{1,64}$",
            mistake="is not a valid HTTP header name; use a name such as X-Forwarded-User",
            right=("X-Forwarded-User",),
            wrong=("X_User", "X-User:"),
        ),
        "host": Kind(
            pattern=r"^[^-\s]\S*$",
            mistake="is not a valid host; use an IP address, a host name or a host alias from the ssh configuration",
            right=("10.0.0.1", "fe80::1%eth0"),
            wrong=("a b", "-x", ""),
        ),
        "file_name": Kind(
            pattern="^[^/.-][^/]*$",
            mistake="must be a file name without a directory; use a name such as etcd.yaml, and set the directory "
            "in manifests_dir",
            right=("etcd.yaml", "my etcd.yaml"),
            wrong=("/a/etcd.yaml", ".etcd.yaml", ""),
        ),
        "cluster_name": Kind(
            pattern=r"^[a-z0-9](?:[a-z0-9._-]{0,61}[a-z0-9])?$",
            mistake="is not a valid cluster name; use 1 to 63 lowercase letters, digits, '.', '_' or '-', starting "
            "and ending with a letter or digit, such as prod-1",
            right=("prod", "a.b_c-1"),
            wrong=("Prod Cluster", "Prod", "-prod", "prod/"),
        ),
        "recipient": Kind(
            pattern=r"^\s*(?:(?i:age1(?:[ac-hj-np-z02-9]{58}|[a-z0-9+._-]+1[ac-hj-np-z02-9]{6,}))|(?:ssh-ed25519\s+AAAAC3NzaC1lZDI1NTE5AAAAI[A-Za-z0-9+/]{43}"
            r"|ssh-rsa\s+AAAAB3NzaC1yc2E[A-Za-z0-9+/]{100,}=*)(?:\s.*)?)\s*$",
            mistake="is not a valid recipient; use the complete public key from age-keygen (age1 followed by 58 "
            "characters), or an ssh-ed25519 or ssh-rsa public key. Do not use the private key",
            separator=r",\s*(age1|ssh-)",  # the comment of an ssh key may hold a comma
            is_secret=True,
        ),
    }


def _when(said: Mapping[str, str], then: Mapping[str, str], mistake: str) -> dict[str, Any]:
    return {"when": dict(said), "then": dict(then), "mistake": mistake}


def _sum(section: type[Section], times: Mapping[str, int], mistake: str, *, may_be_zero: bool = True) -> dict[str, Any]:
    """Return the tie of durations that, each so many times, are together not below zero."""
    usual = {name: section.model_fields[name].default.total_seconds() for name in times}
    return {"times": dict(times), "usual": usual, "may_be_zero": may_be_zero, "mistake": mistake}


_SAID = "."
_NOT_SAID = "^$"
_TIES: dict[type[Section], list[dict[str, Any]]] = {
    EtcdSection: [
        {"together": ["cert", "key"]},
        {"needs": ["password_file", "username"]},
        {"distinct": "endpoints"},
    ],
    S3Section: [
        {"together": ["access_key_file", "secret_key_file"]},
        {"together": ["object_lock_mode", "object_lock_for"]},
        {"needs": ["session_token_file", "access_key_file"]},
        _when({"sse_kms_key_id": _SAID}, {"sse": "^aws:kms$"}, "has sse_kms_key_id; also set sse: aws:kms"),
        _when(
            {"sse": "^customer$"}, {"sse_customer_key_file": _SAID}, "has sse: customer; also set sse_customer_key_file"
        ),
        _when(
            {"sse_customer_key_file": _SAID},
            {"sse": "^customer$"},
            "has sse_customer_key_file; also set sse: customer",
        ),
        _when(
            {"credentials_file": _SAID},
            {"access_key_file": _NOT_SAID},
            "has both credentials_file and access_key_file; specify only one of them",
        ),
    ],
    NotificationSection: [
        _when({"url": _SAID}, {"url_file": _NOT_SAID}, "has both url and url_file; specify only one of them"),
        _when(
            {"url": _NOT_SAID, "url_file": _NOT_SAID},
            {"format": "^pagerduty$"},
            "has neither url nor url_file; specify one of them",
        ),
        _when(
            {"format": "^pagerduty$"},
            {"routing_key_file": _SAID},
            "has format: pagerduty; set routing_key_file to the file that contains the integration key",
        ),
        _when(
            {"routing_key_file": _SAID},
            {"format": "^pagerduty$"},
            "has routing_key_file; also set format: pagerduty",
        ),
    ],
    StoreSection: [{"one": list(StoreSection.kinds())}],
    ControlPlaneSection: [
        _when(
            {"platform": "^(?:static-pod|systemd)$"},
            {"nodes": _SAID},
            'has no nodes; specify them, such as nodes: [{name: cp1, address: "10.0.0.1"}]',
        ),
        _when(
            {"platform": "^local$"},
            {"local": _SAID},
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
            {f"companions.{name}": _SAID},
            {"control_plane": _SAID},
            f"has companions.{name}; configure the nodes in control_plane",
        )
        for name in ("kubeadm", "node_files")
    ]
    + [
        _when(
            {"changes.enabled": "^true$"},
            {"watch": _NOT_SAID},
            "has both changes.enabled and watch, but the change log cannot be used with external backups; specify "
            "only one of them",
        ),
        _when(
            {"changes.enabled": "^true$", "watch": _NOT_SAID},
            {"etcd": _SAID},
            "has changes.enabled, but the change log cannot be recorded through the Talos machine API; specify etcd "
            "with endpoints and a client certificate, or remove changes",
        ),
    ],
    PageSection: [
        _when(
            {"enabled": "true", "listen": r"^(?:[^1l\[]|1[^2]|12[^7]|\[:*\])", "proxy": _NOT_SAID},
            {"token_file": _SAID},
            "would be exposed without authentication; set page.secretName to a Secret with a token, and remove listen",
        )
    ],
    TripwireSection: [
        _sum(
            TripwireSection,
            {"within": 1, "interval": -2},
            "requires within to be at least twice the interval, so that two key counts can be compared; use values "
            "such as within: 1h and interval: 1m",
        )
    ],
    LeaseSection: [
        _sum(
            LeaseSection,
            {"duration": 1, "renew_deadline": -1, "request_timeout": -2},
            "could have two leaders at the same time, because duration must be longer than renew_deadline plus "
            "twice request_timeout; use values such as duration: 30s, renew_deadline: 20s and request_timeout: 4s",
            may_be_zero=False,
        ),
        _sum(
            LeaseSection,
            {"renew_deadline": 1, "retry_period": -2},
            "would lose the lease after one failed renewal, because renew_deadline must be at least twice "
            "retry_period; use values such as renew_deadline: 20s and retry_period: 5s",
        ),
    ],
}
"""Fields that go together (`together`), of which the first needs the second (`needs`), and of which exactly one is given
(`one`); patterns that some must match where others match theirs (`when`, `then`); durations that bound each other (`times`); a list
that names nothing twice (`distinct`)."""

_BEYOND_THE_MODELS: dict[str, Any] = {
    "encryption": {"recipients": "recipient"},
    "stores": {"s3": {"object_lock_for": "whole_days"}},
}
"""What the operator refuses when it starts, and what a section checks as a whole."""


class _Plain(yaml.SafeDumper):
    """Writes a value as often as it is there, without anchors."""

    def ignore_aliases(self, _data: Any) -> bool:
        return True


def checks_text() -> str:
    """Return the file as it should be in the chart."""
    kinds = _kinds()
    values = yaml.safe_load((CHECKS.parents[1] / "values.yaml").read_text(encoding="utf-8"))
    found = {
        "sections": dict(sections_with_defaults(values)),
        "other_names": OTHER_NAMES,
        "kinds": {name: _said(kind) for name, kind in kinds.items()},
        "config": _rules(Config, kinds),
        "gaps": _gaps(),
        "intervals": _intervals(),
        "seconds": _units(),
        "checksum": _checksum(),
        "numbers": {
            name: n for names in (SYMBOLIC_DAYS, ["", *SYMBOLIC_MONTHS]) for n, name in enumerate(names) if name
        },
    }
    return _HEADER + yaml.dump(found, Dumper=_Plain, sort_keys=False, allow_unicode=True, width=1_000_000)


def _said(kind: Kind) -> dict[str, Any]:
    said = (
        ("but", dict(kind.but)),
        ("separator", kind.separator),
        ("multiple_of", kind.multiple_of),
        ("is_secret", kind.is_secret),
    )
    return {"pattern": kind.pattern, "mistake": kind.mistake, **{key: value for key, value in said if value}}


def _rules(
    section: type[Section], kinds: Mapping[str, Kind], beyond: Mapping[str, Any] = _BEYOND_THE_MODELS
) -> dict[str, Any]:
    """Return the kind of each field that has one, and the same for each section below; an entry of a list is as the list."""
    found: dict[str, Any] = {}
    for name, field in section.model_fields.items():
        if below := section_of(field.annotation):
            rules: Any = _rules(below, kinds, beyond.get(name, {}))
        elif _is_file(field.annotation):
            rules = "file"
        else:
            rules = beyond.get(name) or next((each for each in kinds if _is_of(kinds[each], section, name)), None)
            rules = "secret_url" if rules == "url" and not field.repr else rules
        if rules:
            found[name] = rules
    return {**found, "ties": _TIES[section]} if section in _TIES else found


def _is_file(annotation: object) -> bool:
    return annotation is Path or any(map(_is_file, get_args(annotation)))


def _is_of(kind: Kind, section: type[Section], field: str) -> bool:
    return bool(kind.right) and _is_written(section, field, right=kind.right, wrong=kind.wrong)


def _is_written(section: type[Section], field: str, *, right: Iterable[str], wrong: Iterable[str]) -> bool:
    """Tell whether a field takes all that is right, and nothing that is wrong."""
    refused = [_refusals(section, field, text) for text in right]
    return not any((field,) in each for each in refused) and all(
        _refusals(section, field, text) - refused[0] for text in wrong
    )


def _refusals(section: type[Section], field: str, text: str) -> set[tuple[int | str, ...]]:
    """Return where a section of this field alone is refused, but for what is missing beside it."""
    is_list = get_origin(section.model_fields[field].annotation) is tuple
    try:
        section.model_validate({field: [text] if is_list else text})
    except ValidationError as error:
        return {mistake["loc"][:1] for mistake in error.errors() if mistake["type"] != "missing"}
    return set()


if __name__ == "__main__":
    CHECKS.write_text(checks_text(), encoding="utf-8")
