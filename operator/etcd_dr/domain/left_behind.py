"""What is in a Kubernetes database and may be gone from the world by the time that it wakes up.

- An API server keeps its address in etcd, under a lease of 15 s (`masterleases`). Without a lease it stays for ever,
  and a part of all requests from within the cluster goes there. Every API server that runs writes its own again within
  10 s.
- A webhook that must answer (`failurePolicy: Fail`), and whose Service is not there or leads nowhere, refuses every
  write that it is meant for: also those that would bring its workload back.
- Nodes are kept for the control plane alone. Of all there are some: a cluster may have thousands.
- Names come out of a store, and go into commands: only those that Kubernetes takes do.
- It is part of every manifest, so it imports nothing that reads objects: `objects/inventory.py` finds all of this.
"""

from __future__ import annotations

import ipaddress
import json
import re
from collections.abc import Iterable
from typing import Annotated, Any

from pydantic import BeforeValidator

from etcd_dr.domain.records import StoredRecord
from etcd_dr.hints import ShellCommand, hint

MOST = 20
"""So many of each are kept."""
WEBHOOK_KINDS = ("MutatingWebhookConfiguration", "ValidatingWebhookConfiguration")
_NAME = re.compile(r"[a-z0-9]([-a-z0-9.]{0,251}[a-z0-9])?")
_PREFIX = re.compile(r"[-./\w]{0,200}", re.ASCII)


def address_of(key: str) -> str:
    """Return the address of an API server that a key is of; empty for any other key."""
    before, _, address = key.rpartition("/masterleases/")
    try:
        return str(ipaddress.ip_address(address)) if _PREFIX.fullmatch(before) else ""
    except ValueError:
        return ""


def _address_keys(said: Any) -> tuple[str, ...]:
    """Return what are such keys: a recovery removes them, and whoever can write to the store must not
    have others removed."""
    found = said if isinstance(said, list | tuple) else ()
    return tuple(key for key in found if isinstance(key, str) and address_of(key))[:MOST]


class KeptNode(StoredRecord):
    """A node of the control plane, and every address and name that it says it has."""

    name: str
    addresses: tuple[str, ...] = ()


class ClosedWebhook(StoredRecord):
    """A webhook that refuses what it is asked for, because its Service leads nowhere. `place`: its
    number in the configuration."""

    kind: str
    configuration: str
    place: int
    service: str
    is_missing: bool
    """True if the Service does not exist. False if the Service exists but has no ready endpoint."""


class KubernetesLeft(StoredRecord):
    """What a Kubernetes database has that may be gone."""

    addresses: Annotated[tuple[str, ...], BeforeValidator(_address_keys)] = ()
    """The keys of API server addresses that have no lease and therefore do not expire."""
    nodes: tuple[KeptNode, ...] = ()
    """The control-plane nodes."""
    webhooks: tuple[ClosedWebhook, ...] = ()
    """The required admission webhooks that have no working backend."""


def is_name(text: str) -> bool:
    """Whether Kubernetes would take it for a name, which is safe in a command then."""
    return _NAME.fullmatch(text) is not None


def delete_nodes(names: Iterable[str] = ()) -> str:
    """Return a hint with the command that deletes these nodes, or a placeholder node.

    The command requires a kubeconfig. After a restore from another cluster's snapshot, the original cluster may still
    have nodes with the same names, and the current context may point to it.
    """
    said = " ".join(filter(is_name, names)) or "NAME"
    return hint(
        ShellCommand(f"kubectl --kubeconfig FILE delete node {said}"),
        "Replace FILE with a copy of /etc/kubernetes/admin.conf from a node of this cluster.",
    )


def switch_off(webhooks: Iterable[ClosedWebhook]) -> str:
    """Return a hint with the commands that make these webhooks fail open, one for each configuration."""
    places: dict[tuple[str, str], list[int]] = {}
    for each in webhooks:
        if is_name(each.configuration) and each.kind in WEBHOOK_KINDS:
            places.setdefault((each.kind.lower(), each.configuration), []).append(each.place)
    commands = (
        f"kubectl patch {kind} {name} --type=json -p '{json.dumps([_let_pass(place) for place in found])}'"
        for (kind, name), found in places.items()
    )
    return hint(*map(ShellCommand, commands))


def _let_pass(place: int) -> dict[str, str]:
    return {"op": "replace", "path": f"/webhooks/{place}/failurePolicy", "value": "Ignore"}


def webhook_words(webhooks: Iterable[ClosedWebhook]) -> str:
    """Return which webhooks are closed, and why."""
    return ", ".join(
        f"{each.configuration} ({each.service} {'does not exist' if each.is_missing else 'has no ready endpoints'})"
        for each in webhooks
    )
