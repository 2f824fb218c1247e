"""Finds the systemd units that run etcd on a node, whatever their names are.

A node has hundreds of units, so only the units that mention etcd in their name, their start command, their variables or
a file that these refer to are read in full.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator

from etcd_dr.adapters.nodes.inspection import NodeProbe
from etcd_dr.adapters.nodes.systemd_unit import PROPERTIES, SystemdUnit
from etcd_dr.adapters.systemd.startup import UnitStartup, read_startup
from etcd_dr.config.connections import SystemdSection
from etcd_dr.domain.nodes.distributions import DISTRIBUTIONS
from etcd_dr.domain.nodes.unit_files import MENTIONS_ETCD, UNIT_DIRECTORIES
from etcd_dr.domain.systemd.units import ETCD_UNITS, UnitCandidate

# Prints the names of all services, and the relevant lines of their files. Arguments: UNIT_DIRECTORY...
_LIST_UNITS = """\
command -v systemctl >/dev/null 2>&1 || exit 0
section hostname; hostname 2>/dev/null || cat /proc/sys/kernel/hostname
section names
bounded systemctl list-units --all --type=service --plain --no-legend --no-pager 2>/dev/null
for directory in "$@"; do ls -- "$directory" "$directory"/*.wants 2>/dev/null; done
section lines
for directory in "$@"; do
  grep -sHE '^(ExecStart|Environment|EnvironmentFile|X-EtcdFlags) *=|^[[:space:]]|^-' -- \\
    "$directory"/*.service "$directory"/*.service.d/*.conf
done
"""
_FILES_THAT_MENTION_ETCD = 'for file in "$@"; do if [ -f "$file" ]; then printf \'%s\\000\' "$file"; fi; done | \
bounded xargs -0 -r grep -sliI etcd --\n'
# Prints the properties and the files of each unit. Arguments: PROPERTIES UNIT...
_READ_UNITS = """\
properties=$1
shift
for unit in "$@"; do
  asked "unit:$unit" systemctl show -p "$properties" -- "$unit"
  asked "text:$unit" systemctl cat -- "$unit"
done
"""
_SERVICE_NAME = re.compile(r"[\w:.@\\-]+\.service")
_ETCD_UNIT_NAME = re.compile(r"etcd\d*([-_](member|server))?(@.+)?\.service")
_HELPER_UNIT_NAME = re.compile(r"backup|snap|restore|defrag|compact|export|metric|health|proxy|gateway|cert")
_STARTS_ETCD = re.compile(r"""(?m)(^|[\s/"'])etcd["']?\s[^\n]*--(data-dir|config-file|initial-cluster)\b""")
_MEMBER_VARIABLES = ("ETCD_DATA_DIR", "ETCD_CONFIG_FILE", "ETCD_INITIAL_ADVERTISE_PEER_URLS")
_URL_SETTINGS = ("initial-advertise-peer-urls", "advertise-client-urls", "listen-client-urls")


def find_etcd_units(probe: NodeProbe) -> list[UnitStartup]:
    """Return the units that run or may run an etcd member, including k3s, RKE2 and k0s servers."""
    sections = probe.query(_LIST_UNITS, *(f"/{directory}" for directory in UNIT_DIRECTORIES))
    hostname = sections.text("hostname")
    if hostname is None:
        return []
    listed = _SERVICE_NAME.findall(sections.text("names") or "")
    mentioning = {*_units_that_mention_etcd(probe, sections.lines("lines")), *filter(MENTIONS_ETCD.search, listed)}
    instances = [name for name in listed if re.sub(r"@.*\.", "@.", name) in mentioning]
    well_known = (*ETCD_UNITS, *(distribution.unit for distribution in DISTRIBUTIONS))
    names = [name for name in dict.fromkeys([*well_known, *sorted({*mentioning, *instances})]) if "@." not in name]

    sections = probe.query(_READ_UNITS, PROPERTIES, *names)
    units = {}
    for name, text in sections.with_prefix("unit:"):
        unit = SystemdUnit.parse(text, name=name, text=sections.text(f"text:{name}") or "")
        if unit.exists and unit.get("LoadState") != "masked":
            units[unit.name] = unit  # an alias has the name of the unit that it refers to
    drop_ins = SystemdSection.model_construct().drop_ins
    startups = (read_startup(unit, probe, hostname=hostname, drop_ins=drop_ins) for unit in units.values())
    return [startup for startup in startups if _may_run_etcd(startup)]


def describe_candidate(startup: UnitStartup) -> UnitCandidate:
    settings = startup.settings
    urls = [url.strip() for name in _URL_SETTINGS for url in (settings.get(name) or "").split(",") if url.strip()]
    launch = startup.launch if settings.server is None or settings.config is not None else None
    return UnitCandidate(
        name=startup.unit.name,
        is_running=startup.unit.main_pid != 0,
        is_disabled=startup.unit.get("UnitFileState") == "disabled",
        is_fenced=startup.unit.is_fenced,
        has_default_urls=launch is not None and not urls,
        urls=frozenset([*urls, *launch.peer_urls, *launch.client_urls]) if launch is not None else None,
        client_url=next(iter(launch.client_urls), "") if launch is not None else "",
    )


def _units_that_mention_etcd(probe: NodeProbe, lines: Iterable[str]) -> Iterator[str]:
    units_by_file: dict[str, set[str]] = {}
    for line in lines:
        path, _, setting = line.partition(":")
        for name in _SERVICE_NAME.findall(path)[-1:]:
            if MENTIONS_ETCD.search(setting):
                yield name
            for file in re.findall(r"/[\w./+@-]+", setting):
                if not file.startswith(("/proc/", "/sys/", "/dev/", "/var/log/")):
                    units_by_file.setdefault(file, set()).add(name)
    for file in probe.output(_FILES_THAT_MENTION_ETCD, *units_by_file).decode().splitlines():
        yield from units_by_file.get(file, ())


def _may_run_etcd(startup: UnitStartup) -> bool:
    if _ETCD_UNIT_NAME.fullmatch(startup.unit.name):
        return True
    # Jobs that test a restore, such as etcd-dr's own drills, start etcd too.
    if startup.unit.get("Type") == "oneshot" or startup.command.name == "etcd-dr":
        return False
    if startup.runs_etcd or startup.settings.server is not None:
        return startup.runs_etcd
    # The command cannot be followed. Missing the member's unit is worse than having to choose between two units.
    if _HELPER_UNIT_NAME.search(startup.unit.name) or startup.unit.get("UnitFileState") == "static":
        return False
    texts = (" ".join(startup.command.words), *startup.host.files.values())
    return (
        any(_STARTS_ETCD.search(text.replace("\\\n", " ")) for text in texts)
        or MENTIONS_ETCD.search(startup.unit.name) is not None
        or not startup.command.environment.keys().isdisjoint(_MEMBER_VARIABLES)
    )
