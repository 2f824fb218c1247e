"""Chooses the systemd unit that runs a cluster's member, if a node has several units that can run etcd.

A running unit is not necessarily the right one. The member to recover is often stopped, while a member of another
cluster keeps running on the same node. Stopping a unit therefore never moves the choice to a unit with other ports.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass

from etcd_dr.domain.members.urls import url_host_port
from etcd_dr.hints import ShellCommand, hint

ETCD_UNITS = ("etcd.service", "etcd-member.service")
"""The usual names of etcd's unit. Flatcar uses etcd-member.service."""


@dataclass(frozen=True, slots=True)
class UnitCandidate:
    """A unit that can run etcd.

    `urls` contains its peer and client URLs, or is None if they are unknown. `is_fenced` is true if an unfinished
    recovery keeps the unit stopped.
    """

    name: str
    is_running: bool = False
    is_disabled: bool = False
    is_fenced: bool = False
    has_default_urls: bool = False
    urls: frozenset[str] | None = None
    client_url: str = ""

    @property
    def is_active(self) -> bool:
        return self.is_running or self.is_fenced


def choose_unit(
    candidates: Sequence[UnitCandidate], cluster_urls: Callable[[], Collection[str]], *, is_for_recovery: bool
) -> UnitCandidate | None:
    """Return the unit that belongs to the cluster, or None if that is uncertain.

    `cluster_urls` returns the URLs that are known to belong to the cluster. It is called only if there is a choice.
    Only a recovery needs evidence. Other commands also accept the unit with the usual name, because they change nothing
    and report which unit they use.
    """
    if len(candidates) == 1:
        return candidates[0]
    urls = cluster_urls()
    matching = [unit for unit in candidates if unit.urls is not None and not unit.urls.isdisjoint(urls)]
    if any(unit.is_active for unit in matching):
        possible = matching
    elif matching:
        possible = [unit for unit in candidates if unit in matching or unit.urls is None]
    else:
        possible = _without_spares(candidates, lambda unit: unit.has_default_urls)
    possible = [unit for unit in possible if not _is_replaced(unit, possible)]
    possible = _without_spares(possible, lambda unit: unit.is_disabled)
    if len(possible) > 1 and not is_for_recovery:
        possible = [unit for unit in possible if _is_usual(unit)]
    return possible[0] if len(possible) == 1 else None


def _is_replaced(unit: UnitCandidate, units: Sequence[UnitCandidate]) -> bool:
    """Units with the same URLs cannot run at the same time, so the active one is in use."""
    active_urls = {url for other in units if other.is_active for url in other.urls or ()}
    return not unit.is_active and not active_urls.isdisjoint(unit.urls or ())


def _without_spares(
    units: Sequence[UnitCandidate], may_be_spare: Callable[[UnitCandidate], bool]
) -> list[UnitCandidate]:
    """Omit the stopped units that another unit has taken the place of, or that were never set up.

    A unit with its own ports is a separate member, which may have crashed, so it remains.
    """

    def is_spare(unit: UnitCandidate) -> bool:
        was_never_set_up = unit.is_disabled and unit.has_default_urls
        has_substitute = any(_may_share_port(unit, other) for other in units if other is not unit)
        return may_be_spare(unit) and not unit.is_active and (was_never_set_up or has_substitute)

    return [unit for unit in units if not is_spare(unit)]


def _may_share_port(unit: UnitCandidate, other: UnitCandidate) -> bool:
    if unit.urls is None or other.urls is None:
        return True
    return not {url_host_port(url)[1] for url in unit.urls}.isdisjoint(url_host_port(url)[1] for url in other.urls)


def _is_usual(unit: UnitCandidate) -> bool:
    """A package also installs a unit with the usual name, so the unit must be configured and in use."""
    return unit.name in ETCD_UNITS and not unit.has_default_urls and (unit.is_active or not unit.is_disabled)


def unit_choice_hint(candidates: Sequence[UnitCandidate]) -> str:
    urls = [unit.client_url for unit in candidates]
    endpoints = [f"--endpoints {unit.client_url} for {unit.name}" for unit in candidates]
    stopped = [unit.name for unit in candidates if not unit.is_active]
    return hint(
        f"To select a unit, add {', or '.join(endpoints)}." if all(urls) and len(set(urls)) == len(urls) else None,
        f"If one of the stopped units ({', '.join(stopped)}) is unused, mask it on the node:" if stopped else None,
        ShellCommand("systemctl mask UNIT") if stopped else None,
        "You can also set control_plane.systemd.unit in the configuration. See `etcd-dr docs set-up-node-access`.",
    )
