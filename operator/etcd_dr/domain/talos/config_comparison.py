"""Compares Talos machine configurations with a cluster's secrets, and with each other.

The rules for CAs and keys are those of `domain/nodes/environment.py`. Only the advice differs. Configurations are
keyed by node, and must be valid.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import permutations

from etcd_dr.domain.cluster import format_etcd_id
from etcd_dr.domain.nodes.environment import ENCRYPTION_KEYS_MISSING, EnvironmentDifference, compare_node_files
from etcd_dr.domain.nodes.expectations import ControlPlaneFacts
from etcd_dr.domain.nodes.keys import KeyFile, NodeFingerprints
from etcd_dr.domain.snapshots.key_files import key_entries
from etcd_dr.domain.snapshots.manifest import KeyFileTrial
from etcd_dr.domain.talos.machine_config import parse_machine_config
from etcd_dr.domain.talos.secrets import (
    ETCD_CA,
    TALOS_CA,
    ca_id_of,
    can_rotate_etcd_ca,
    fingerprint_machine_config,
    published_key_files,
    read_encryption_config,
)
from etcd_dr.hints import ShellCommand, hint

FIREWALL = "talos.firewall"
ENDPOINT = "talos.endpoint"
VERSION_SKEW = "talos.version_skew"
BLOCKING_CODES = (
    "authority.changed",
    "authority.nodes_differ",
    "tokens.refused",
    "tokens.nodes_differ",
    ENCRYPTION_KEYS_MISSING,
    FIREWALL,
    ENDPOINT,
    VERSION_SKEW,
)
"""The differences that stop a recovery on Talos, where a wipe and a bootstrap cannot be undone."""
_ETCD_CA_ROTATED = "talos.etcd_ca_rotated"
_ETCD_PORTS = (2379, 2380)
_USE_ORIGINAL_SECRETS = "Use machine configurations with the original secrets."
_AFTER_NEW_SECRETS = (
    "If you keep the new secrets, give them to all nodes, including workers, and restart all workloads."
)


@dataclass(frozen=True, slots=True)
class ExpectedSecrets:
    """The evidence of a cluster's secrets. For the CAs, the data takes precedence over stored configurations.

    Attributes:
        facts: The CAs that the data shows.
        talos_ca_ids: The IDs that the Talos CA may have.
        nodes: The fingerprints of the configurations in the snapshot `files_snapshot_id`.
        config: A configuration that has the cluster's encryption keys.
    """

    facts: ControlPlaneFacts = field(default_factory=ControlPlaneFacts)
    talos_ca_ids: tuple[str, ...] = ()
    files_snapshot_id: str = ""
    nodes: tuple[NodeFingerprints, ...] = ()
    config: bytes = field(default=b"", repr=False)


def compare_secrets(
    configs: Mapping[str, bytes], expected: ExpectedSecrets, *, trials: Sequence[KeyFileTrial] = ()
) -> Iterator[EnvironmentDifference]:
    """Yield the differences. `trials` are the results of decrypting the data's Secrets with each configuration."""
    current = [fingerprint_machine_config(node, body) for node, body in configs.items()]
    recorded = _combine(expected, current)
    key_differences = list(_failed_trials(trials) if trials else _missing_keys(configs, expected.config))

    def compare(recorded: NodeFingerprints, current: Sequence[NodeFingerprints]) -> list[EnvironmentDifference]:
        return [*key_differences, *compare_node_files([recorded], current, snapshot_id=expected.files_snapshot_id)]

    is_rotatable = any(map(can_rotate_etcd_ca, configs.values()))
    if is_rotatable and not compare(_without_etcd_ca(recorded), [_without_etcd_ca(node) for node in current]):
        yield from _compare_rotated_etcd_cas(recorded, current)
        return
    differences = compare(recorded, current)
    advised: set[str] = set()
    for difference in differences:  # The same advice resolves all of them, so only the first has the details.
        if not advised:
            yield difference.replace(
                before=_original_secrets_hint(expected.files_snapshot_id), after=_AFTER_NEW_SECRETS
            )
        else:
            yield difference.replace(before="" if difference.code in advised else _USE_ORIGINAL_SECRETS, after="")
        advised.add(difference.code)


def _without_etcd_ca(node: NodeFingerprints) -> NodeFingerprints:
    return node.replace(authorities=tuple(file for file in node.authorities if file.path != ETCD_CA))


def _compare_rotated_etcd_cas(
    recorded: NodeFingerprints, current: Sequence[NodeFingerprints]
) -> Iterator[EnvironmentDifference]:
    """Compare the etcd CAs of configurations that have the cluster's other secrets.

    The data does not depend on the etcd CA. Each member must only accept the CA that issues the certificates of each
    other member, which is true in every phase of a rotation (pkg/machinery/config/types/etcd/ca.go in the Talos source).
    """
    accepted = {node.node: file.keys for node in current for file in node.authorities if file.path == ETCD_CA}
    for issuer, peer in permutations(accepted, 2):
        if accepted[issuer][0] not in accepted[peer]:
            yield EnvironmentDifference(
                code="authority.nodes_differ",
                summary=f"the machine configuration of {peer} does not accept the etcd CA of {issuer}, so the members "
                "could not connect to each other",
                before=hint(
                    "After a rotation of the etcd CA, older configurations have the old CA. Give all of them the "
                    "current EtcdCAConfig document. See:",
                    ShellCommand("etcd-dr docs talos-support/rotation-of-the-etcd-ca"),
                ),
            )
            return
    stored = recorded.authority_keys(ETCD_CA)
    if stored and any(stored.isdisjoint(keys) for keys in accepted.values()):
        yield EnvironmentDifference(
            code=_ETCD_CA_ROTATED,
            summary="the etcd CA differs from the CA in the stored machine configurations, so etcd rejects any client "
            "that still has a certificate from that CA",
            after=hint(
                "To store the current machine configurations, take a snapshot with the os:admin role:",
                ShellCommand("etcd-dr snapshot save"),
            ),
        )


def _combine(expected: ExpectedSecrets, current: Sequence[NodeFingerprints]) -> NodeFingerprints:
    authorities = published_key_files(expected.facts)
    if expected.talos_ca_ids:
        keys = (key for node in current for key in node.authority_keys(TALOS_CA))
        matching = tuple(key for key in keys if format_etcd_id(ca_id_of(key)) in expected.talos_ca_ids)
        authorities.append(KeyFile(path=TALOS_CA, keys=matching or expected.talos_ca_ids))
    known = {file.path for file in authorities}
    for node in expected.nodes:
        authorities += [file for file in node.authorities if file.path not in known]
    token_keys = tuple(file for node in expected.nodes for file in node.token_keys)
    return NodeFingerprints(node="", token_keys=token_keys, authorities=tuple(authorities))


def _failed_trials(trials: Sequence[KeyFileTrial]) -> Iterator[EnvironmentDifference]:
    if failed := [trial for trial in trials if not trial.decrypts_all]:
        first = failed[0]
        problem = f"decrypts {first.opened} of {first.tried} sampled Secrets ({first.problem})"
        yield _unreadable_secrets((trial.name for trial in failed), problem)


def _missing_keys(configs: Mapping[str, bytes], expected: bytes) -> Iterator[EnvironmentDifference]:
    """Compare the key that encrypts new values. Only the data shows whether an older key is still needed."""
    keys = _encryption_keys(expected) if expected else []
    if keys and (lacking := [node for node, body in configs.items() if keys[0] not in _encryption_keys(body)]):
        yield _unreadable_secrets(lacking, f"lacks the cluster's encryption key ({keys[0][0]})")


def _encryption_keys(config: bytes) -> list[tuple[str, str]]:
    entries = key_entries(read_encryption_config(config))
    return [(f"{provider} {key.get('name')}", "".join(str(key.get("secret")).split())) for provider, key in entries]


def _unreadable_secrets(nodes: Iterable[str], problem: str) -> EnvironmentDifference:
    return EnvironmentDifference(
        code=ENCRYPTION_KEYS_MISSING,
        summary=f"the machine configuration of {', '.join(nodes)} {problem}, so Kubernetes could not read its Secrets",
    )


def _original_secrets_hint(files_snapshot_id: str) -> str:
    advice = hint(
        "Check that the nodes and the store belong to the same cluster. If they do, use machine configurations with the "
        "original secrets. See:",
        ShellCommand("etcd-dr docs recover-talos/the-nodes-have-other-secrets-than-the-snapshot"),
    )
    if not files_snapshot_id:
        return advice
    download = ShellCommand(f"etcd-dr snapshot download {files_snapshot_id} --control-plane-files configs")
    return hint(advice, "To extract the stored configurations, run:", download)


def check_firewalls(
    configs: Mapping[str, bytes], peer_addresses: Mapping[str, Sequence[str]]
) -> Iterator[EnvironmentDifference]:
    """Yield a difference if a node's ingress firewall admits none of another member's addresses to one of etcd's ports."""
    blocked = []
    for node in peer_addresses:
        firewall = parse_machine_config(configs[node]).firewall
        sources: list[str] = []
        for peer, addresses in peer_addresses.items():
            is_admitted = all(any(firewall.admits(address, port) for address in addresses) for port in _ETCD_PORTS)
            if peer != node and not is_admitted:
                sources += addresses
        if sources:
            blocked.append(f"{node} blocks {', '.join(sources)}")
    if blocked:
        yield EnvironmentDifference(
            code=FIREWALL,
            summary=f"the ingress firewall closes etcd's port 2379 or 2380 ({'; '.join(blocked)}), so the members "
            "could not join",
            before=hint(
                "Add these addresses to the NetworkRuleConfig for both ports. See:",
                ShellCommand("etcd-dr docs recover-talos/the-firewall-blocks-a-new-address"),
            ),
        )
