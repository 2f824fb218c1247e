"""Chooses the systemd unit that runs a cluster's member, if a node has several units that can run etcd.

A running unit is not necessarily the right one. The member to recover is often stopped, while a member of another
cluster keeps running on the same node.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass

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


def choose_unit(
    candidates: Sequence[UnitCandidate], cluster_urls: Callable[[], Collection[str]]
) -> UnitCandidate | None:
    """Return the unit that belongs to the cluster, or None if that is uncertain.

    `cluster_urls` returns the URLs that are known to belong to the cluster. It is called only if there is a choice.
    """
    if len(candidates) == 1:
        return candidates[0]
    urls = cluster_urls()
    matching = [unit for unit in candidates if unit.urls is not None and not unit.urls.isdisjoint(urls)]
    # Units with the same URLs cannot run at the same time, so the active one is in use.
    active = [unit for unit in matching if unit.is_running or unit.is_fenced]
    if matching:
        possible = active or [unit for unit in candidates if unit in matching or unit.urls is None]
    else:
        possible = [unit for unit in candidates if unit.is_running or unit.is_fenced or not unit.has_default_urls]
    if len(possible) > 1:
        possible = [unit for unit in possible if unit.is_running or unit.is_fenced or not unit.is_disabled]
    return possible[0] if len(possible) == 1 else None


def unit_choice_hint(candidates: Sequence[UnitCandidate]) -> str:
    urls = [unit.client_url for unit in candidates]
    endpoints = [f"--endpoints {unit.client_url} for {unit.name}" for unit in candidates]
    stopped = [unit.name for unit in candidates if not unit.is_running and not unit.is_disabled]
    return hint(
        f"To select a unit, add {', or '.join(endpoints)}." if all(urls) and len(set(urls)) == len(urls) else None,
        f"If one of the stopped units ({', '.join(stopped)}) is unused, disable it on the node:" if stopped else None,
        ShellCommand("systemctl disable UNIT") if stopped else None,
        "You can also set control_plane.systemd.unit in the configuration. See `etcd-dr docs set-up-node-access`.",
    )
