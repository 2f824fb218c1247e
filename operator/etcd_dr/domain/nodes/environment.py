"""Compares the environment recorded in a snapshot with the current environment.

A restore reverts the database, but not the nodes, keys or configured passwords. If these no longer match the database,
etcd runs but the cluster may reject tokens, logins or writes. Detection is best-effort, so an empty result does not
guarantee compatibility.

- Public keys are compared instead of files, because re-encoding a file, adding a key or renewing a certificate does not
  invalidate existing credentials.
- A changed key is never restored automatically, because the node may have been reinstalled or the key rotated after a
  leak.
- etcd stores its users in the database, so a restore reverts their passwords. A certificate login needs no password,
  because it uses the common name.
- A recovery automatically removes only stale API server addresses. It prints commands for handling missing nodes and
  webhooks.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from ipaddress import ip_network

from etcd_dr.domain.auth_users import KnownUsers, LoginResult
from etcd_dr.domain.nodes.expectations import Expectations
from etcd_dr.domain.nodes.keys import ENCRYPTION_CONFIG_FLAG, NodeFingerprints
from etcd_dr.domain.records import StoredRecord
from etcd_dr.domain.sealed import hide_text, is_pseudonym, is_same_name
from etcd_dr.domain.stale_state import (
    BlockingWebhook,
    RecordedNode,
    StaleKubernetesState,
    delete_nodes_hint,
    describe_webhooks,
    fail_open_hint,
    parse_masterlease_address,
)
from etcd_dr.domain.text import escape_unprintable, format_count, format_timestamp, singular_or_plural
from etcd_dr.hints import ShellCommand, hint

_CA_CONSEQUENCES = {
    ("/front-proxy-ca.", "cluster.aggregatorCA"): (
        "aggregated APIs, such as the metrics API, reject requests from the API server until they load the new CA"
    ),
    ("/etcd/ca.", "cluster.etcd.ca"): "etcd rejects members and clients whose certificates were signed by the old CA",
    ("machine.ca",): "nodes and talosconfigs that use the old CA cannot connect to the Talos API",
}
_DEFAULT_CA_CONSEQUENCE = (
    "TLS authentication with the API server fails for kubelets, kubeconfigs and pods that use the old CA"
)
GONE_NODES = "kubernetes.gone_nodes"
ENCRYPTION_KEYS_MISSING = "encryption.keys_missing"
ENCRYPTION_FLAG_REMOVED = "apiserver.encryption_provider_config"


class EnvironmentDifference(StoredRecord):
    """A difference between a snapshot's environment and the current environment.

    `summary` starts in lowercase. `before` and `after` are complete sentences.
    """

    code: str
    """A stable identifier, such as `login.changed`."""
    summary: str
    """A description of the difference and its effect after the recovery."""
    before: str = ""
    """The steps that the user can take before the recovery, including commands."""
    after: str = ""
    """The steps that the user or the recovery takes after the data is restored."""
    hinders: bool = True
    """Whether the difference prevents normal operation until it is resolved."""

    def without_names(self) -> EnvironmentDifference:
        return self.replace(summary=hide_text(self.summary), before=hide_text(self.before), after=hide_text(self.after))


def compare_node_files(
    recorded: Sequence[NodeFingerprints], current: Sequence[NodeFingerprints], *, snapshot_id: str
) -> Iterator[EnvironmentDifference]:
    """Compare the keys, CAs and flags recorded in a snapshot with those on the nodes, and yield differences.

    Inconsistencies between the current nodes are reported as well.
    """
    yield from _compare_token_keys(recorded, current, snapshot_id)
    yield from _compare_cas(recorded, current)
    yield from _compare_flags(recorded, current)


def manual_comparison_hints(
    expected: Expectations | None, uninspected: Sequence[str], *, snapshot_id: str
) -> tuple[str, ...]:
    nodes = expected.nodes if expected is not None else None
    paths = sorted({file.path for node in nodes or () for file in node.token_keys})
    if not paths or not uninspected:
        return ()
    summary = (
        f"Could not inspect {', '.join(uninspected)}, so the service account keys ({', '.join(paths)}) were not "
        "checked. They may not match the recovered data."
    )
    fetch = f"etcd-dr snapshot download {snapshot_id} --control-plane-files NEW-DIRECTORY"
    return (
        hint(
            summary,
            "If the keys differ, pods may get 401 errors. Download the snapshot's control-plane files and compare the "
            "keys:",
            ShellCommand(fetch),
        ),
    )


def _compare_token_keys(
    recorded: Sequence[NodeFingerprints], current: Sequence[NodeFingerprints], snapshot_id: str
) -> Iterator[EnvironmentDifference]:
    comparable = [node for node in current if node.verification_keys]
    signing_keys = frozenset().union(*(node.signing_keys or node.verification_keys for node in recorded))
    changed = [node for node in comparable if signing_keys and not signing_keys & node.verification_keys]
    if changed:
        unchanged = [node for node in comparable if node not in changed]
        paths = _changed_paths(recorded, changed)
        yield EnvironmentDifference(
            code="tokens.refused",
            summary=(
                (
                    f"the service account key on {_format_node_names(changed)} ({', '.join(paths)}) has changed since "
                    "the "
                    "snapshot was taken. API servers with the new key reject the existing tokens of pods and "
                    "Secrets with HTTP 401"
                )
                + (f" (the key on {_format_node_names(unchanged)} is unchanged)" if unchanged else "")
            ),
            before=hint(
                "If the node was reinstalled, restore the old key from the snapshot's control-plane files as part of "
                "the recovery:",
                ShellCommand(
                    f"etcd-dr recover plan {' '.join(f'--restore-file {shlex.quote(path)}' for path in paths)}"
                ),
                "If the key was rotated on purpose, keep the new key. The old key may have been compromised.",
            ),
            after=hint(
                hint(
                    "If you keep the new key, restart all workloads and recreate the Secrets of type "
                    "kubernetes.io/service-account-token.",
                    "To keep the old tokens working while you replace them, pass the old public key to "
                    "kube-apiserver in a second --service-account-key-file flag.",
                    "To download the old key, run:",
                ),
                ShellCommand(f"etcd-dr snapshot download {snapshot_id} --control-plane-files NEW-DIRECTORY"),
            ),
        )
    for group in (changed, [node for node in comparable if node not in changed]):
        yield from _compare_token_keys_among(group)


def _compare_token_keys_among(nodes: Sequence[NodeFingerprints]) -> Iterator[EnvironmentDifference]:
    for signer in nodes:
        keys = signer.signing_keys or signer.verification_keys
        rejecting = [node for node in nodes if not keys & node.verification_keys]
        if rejecting:
            path = next(file.path for file in signer.token_keys if set(file.keys) & keys)
            yield EnvironmentDifference(
                code="tokens.nodes_differ",
                summary=f"{signer.node} signs tokens with a key ({path}) that the API server on "
                f"{_format_node_names(rejecting)} "
                "does not accept, so pods get 401 errors from that API server",
                before=hint(
                    "Install the same service account key pair on all control-plane nodes. Copy it from the node "
                    "that signed the existing tokens. To compare the keys, run this command on each node:",
                    ShellCommand(f"openssl pkey -in {shlex.quote(path)} -pubout | sha256sum"),
                ),
                after="Restart kube-apiserver and kube-controller-manager on each node where you changed the key "
                "files.",
            )
            return


def _compare_cas(
    recorded: Sequence[NodeFingerprints], current: Sequence[NodeFingerprints]
) -> Iterator[EnvironmentDifference]:
    for path in sorted({file.path for node in (*recorded, *current) for file in node.authorities}):
        trusted = frozenset().union(*(node.authority_keys(path) for node in recorded))
        comparable = [node for node in current if node.authority_keys(path)]
        changed = [node for node in comparable if trusted and not trusted & node.authority_keys(path)]
        consequence = next(
            (text for names, text in _CA_CONSEQUENCES.items() if any(name in path for name in names)),
            _DEFAULT_CA_CONSEQUENCE,
        )
        if changed:
            yield EnvironmentDifference(
                code="authority.changed",
                summary=f"the CA on {_format_node_names(changed)} ({path}) has changed since the snapshot was taken, "
                "so "
                f"{consequence}",
                before=hint(
                    "If the node was reinstalled, create a plan that restores all of the snapshot's control-plane "
                    "files, including the matching certificates:",
                    ShellCommand("etcd-dr recover plan --restore-file all"),
                    "If the CA was rotated on purpose, keep the new CA.",
                ),
                after="If you keep the new CA, use it to issue new certificates for the other nodes, or rejoin "
                "those nodes. Then restart all workloads.",
            )
        unchanged = [node for node in comparable if node not in changed]
        for group in (changed, unchanged):
            mismatched = [node for node in group[1:] if not group[0].authority_keys(path) & node.authority_keys(path)]
            if mismatched:
                yield EnvironmentDifference(
                    code="authority.nodes_differ",
                    summary=f"the CA in {path} on {group[0].node} differs from the CA on "
                    f"{_format_node_names(mismatched)}, so "
                    f"{consequence}",
                    before=hint(
                        "Install the same CA on all control-plane nodes. To compare the CAs, run this command on "
                        "each node:",
                        ShellCommand(f"openssl x509 -noout -fingerprint -sha256 -in {shlex.quote(path)}"),
                    ),
                )


def missing_keys_difference(
    node: str, path: str, names: Sequence[str], *, includes_write_key: bool, snapshot_id: str
) -> EnvironmentDifference:
    """Describe an EncryptionConfiguration that lacks some of the snapshot's encryption keys.

    `names` lists the missing keys, such as `aescbc key1`. `includes_write_key` is true if they include the key that was
    active when the snapshot was taken, which is always required to read the restored data.
    """
    keys = f"the snapshot's encryption {singular_or_plural(len(names), 'key', 'keys')} {', '.join(names)}"
    unreadable = (
        "Secrets and other encrypted objects"
        if includes_write_key
        else f"any objects that are still encrypted with {singular_or_plural(len(names), 'that key', 'those keys')}"
    )
    return EnvironmentDifference(
        code=ENCRYPTION_KEYS_MISSING,
        summary=f"{path} on {node} is missing {keys}, so {unreadable} cannot be read after the recovery",
        before=hint(
            "On each control-plane node, add the missing keys after the existing keys in the file. Do not remove "
            "any keys. To download the old file, run:",
            ShellCommand(f"etcd-dr snapshot download {snapshot_id} --control-plane-files NEW-DIRECTORY"),
        ),
        after="Restart each running API server so that it loads the updated encryption configuration.",
        hinders=includes_write_key,
    )


def _compare_flags(
    recorded: Sequence[NodeFingerprints], current: Sequence[NodeFingerprints]
) -> Iterator[EnvironmentDifference]:
    old_flags = next((node.flags for node in recorded if node.flags), None)
    if old_flags is None:
        return
    hidden_flags = {flag for flag, values in old_flags.items() if any(map(is_pseudonym, values))}
    reported: set[str] = set()
    for node in current:
        if not node.flags:
            continue
        for flag, consequence in _changed_flags(old_flags, (node.without_names() if hidden_flags else node).flags):
            if flag in reported:
                continue
            reported.add(flag)

            old_value = " and ".join(old_flags.get(flag, ())) or "not set"
            new_value = " and ".join(node.flags.get(flag, ())) or "not set"
            old_arguments = " ".join(f"--{flag}={value}" for value in old_flags.get(flag, ()))
            if flag in hidden_flags:
                old_value = "an encrypted value"
                advice = "If this change was not intended, specify --identity FILE to show the previous value."
            elif old_arguments:
                advice = f"If this change was not intended, set {old_arguments} for kube-apiserver on each node."
            else:
                advice = f"If this change was not intended, remove --{flag} from kube-apiserver on each node."
            yield EnvironmentDifference(
                code=f"apiserver.{flag.replace('-', '_')}",
                summary=f"the kube-apiserver flag --{flag} on {node.node} has changed since the snapshot "
                f"(was {old_value}, now {new_value}), so {consequence}",
                before=advice,
            )


def _changed_flags(
    recorded: Mapping[str, tuple[str, ...]], current: Mapping[str, tuple[str, ...]]
) -> Iterator[tuple[str, str]]:
    """Yield (flag, consequence) for each API server flag that is incompatible with the snapshot.

    kube-apiserver issues tokens with the first --service-account-issuer and accepts all listed issuers. --api-audiences
    defaults to the issuers.
    """
    issuers = recorded.get("service-account-issuer", ())
    accepted = current.get("service-account-issuer", ())
    if issuers and accepted and issuers[0] not in accepted:
        yield "service-account-issuer", "existing tokens are rejected (401)"
    elif issuers and accepted:
        old_audiences = _split_values(recorded.get("api-audiences", ())) or set(issuers)
        new_audiences = _split_values(current.get("api-audiences", ())) or set(accepted)
        if not old_audiences & new_audiences:
            yield "api-audiences", "existing tokens are rejected (401)"
    if _etcd_prefix(recorded) != _etcd_prefix(current):
        yield "etcd-prefix", "the API server cannot find any of the restored objects"
    if ENCRYPTION_CONFIG_FLAG in recorded and ENCRYPTION_CONFIG_FLAG not in current:
        yield ENCRYPTION_CONFIG_FLAG, "the API server cannot read encrypted objects, such as Secrets"
    if not _covers_ranges(current.get("service-cluster-ip-range", ()), recorded.get("service-cluster-ip-range", ())):
        yield "service-cluster-ip-range", "restored Services have IP addresses outside the current Service IP range"


def _split_values(flag_values: Sequence[str]) -> set[str]:
    return {item for values in flag_values for item in values.split(",") if item}


def _etcd_prefix(flags: Mapping[str, tuple[str, ...]]) -> str:
    return (flags.get("etcd-prefix") or ("registry",))[-1].strip("/")


def _covers_ranges(current: Sequence[str], recorded: Sequence[str]) -> bool:
    """Return whether the current IP ranges cover all recorded ranges.

    Also returns True if either list is empty or invalid.
    """
    try:
        new_ranges = [ip_network(cidr, strict=False) for cidr in _split_values(current)]
        old_ranges = [ip_network(cidr, strict=False) for cidr in _split_values(recorded)]
    except ValueError:
        return True
    return not new_ranges or all(
        any(old.version == new.version and old.subnet_of(new) for new in new_ranges)  # type: ignore[arg-type]
        for old in old_ranges
    )


def _changed_paths(recorded: Sequence[NodeFingerprints], nodes: Sequence[NodeFingerprints]) -> list[str]:
    old_keys = {file.path: set(file.keys) for node in recorded for file in node.token_keys}
    changed = set()
    for node in nodes:
        for file in node.token_keys:
            if old_keys.get(file.path, set()).isdisjoint(file.keys):
                changed.add(file.path)
    return sorted(changed & old_keys.keys()) or sorted(old_keys)


def _format_node_names(nodes: Sequence[NodeFingerprints]) -> str:
    return " and ".join(filter(None, (", ".join(node.node for node in nodes[:-1]), nodes[-1].node)))


@dataclass(frozen=True, slots=True)
class MachineIdentity:
    """A node's current names and addresses, which may be incomplete if the node was not inspected."""

    names: frozenset[str]
    was_inspected: bool

    def matches(self, node: RecordedNode) -> bool:
        node_names = {node.name, *node.addresses}
        node_names |= {name.partition(".")[0] for name in node_names if not name.replace(".", "").isdigit()}
        return bool(self.names & node_names)


def find_missing_nodes(
    resources: StaleKubernetesState, machines: Sequence[MachineIdentity]
) -> tuple[RecordedNode, ...]:
    """Return the control-plane nodes in the snapshot that do not match any current machine.

    The result is empty if the comparison is inconclusive:

    - An unmatched machine was not inspected, so it could be one of the missing nodes.
    - No node matches any machine, so etcd may be running on dedicated machines outside Kubernetes.
    """
    missing = tuple(node for node in resources.nodes if not any(machine.matches(node) for machine in machines))
    unidentified = [
        machine
        for machine in machines
        if not machine.was_inspected and not any(machine.matches(node) for node in resources.nodes)
    ]
    return () if unidentified or len(missing) == len(resources.nodes) else missing


def compare_stale_resources(
    resources: StaleKubernetesState, machines: Sequence[MachineIdentity], *, removes_addresses: bool
) -> Iterator[EnvironmentDifference]:
    if resources.addresses:
        yield _stale_addresses_difference(resources.addresses, removes_addresses=removes_addresses)
    if missing := find_missing_nodes(resources, machines):
        names = [node.name for node in missing]
        yield EnvironmentDifference(
            code=GONE_NODES,
            summary="the snapshot lists control-plane nodes that are no longer part of the cluster: "
            f"{', '.join(names)}",
            after=hint("If these machines are permanently gone, delete their Node objects:", delete_nodes_hint(names)),
            hinders=False,
        )
    if resources.webhooks:
        yield unavailable_webhooks_difference(resources.webhooks)


def _stale_addresses_difference(keys: Sequence[str], *, removes_addresses: bool) -> EnvironmentDifference:
    addresses = ", ".join(map(parse_masterlease_address, keys))
    commands = [ShellCommand(f"etcdctl del {key}") for key in keys if parse_masterlease_address(key)]
    if removes_addresses:
        advice = "The recovery removes the stale addresses automatically before it starts an API server."
    else:
        advice = hint(
            "Delete the stale API server addresses. A running API server registers its own address again within ten "
            "seconds:",
            *commands,
        )
    return EnvironmentDifference(
        code="kubernetes.old_addresses",
        summary=f"the snapshot contains stale API server addresses that never expire ({addresses}), so some "
        "in-cluster requests may fail",
        after=advice,
        hinders=not removes_addresses,
    )


def unavailable_webhooks_difference(webhooks: Sequence[BlockingWebhook]) -> EnvironmentDifference:
    """Describe admission webhooks that will block writes after the restore because they are unavailable.

    The result is only informational, because the webhooks were already unavailable when the snapshot was taken.
    """
    return EnvironmentDifference(
        code="kubernetes.closed_webhooks",
        summary="required admission webhooks are unavailable and block all matching writes: "
        f"{describe_webhooks(webhooks)}",
        after=hint(
            "If writes are rejected, change failurePolicy from Fail to Ignore until the webhooks are running again:",
            fail_open_hint(webhooks),
        ),
        hinders=False,
    )


@dataclass(frozen=True, slots=True)
class LoginIdentity:
    """The configured etcd credentials. `user` is empty for certificate authentication and anonymous access."""

    user: str = ""
    has_certificate: bool = False


def compare_login(
    *,
    taken_at: datetime,
    is_auth_enabled: bool,
    users: KnownUsers | None,
    login: LoginIdentity,
    has_auth_now: bool = False,
) -> Iterator[EnvironmentDifference]:
    """Yield differences between the configured credentials and a snapshot's authentication settings.

    `users` is None if the snapshot's users were not read.
    """
    snapshot_time = format_timestamp(taken_at)
    if not is_auth_enabled:
        if login.user or has_auth_now:
            evidence = f"the configuration specifies user {login.user}" if login.user else "it was enabled later"
            yield EnvironmentDifference(
                code="login.off",
                summary=f"etcd authentication is disabled in the snapshot taken at {snapshot_time}, but {evidence}",
                after=hint(
                    "Restoring this snapshot leaves authentication disabled, so any client can read and write. If "
                    "the cluster used authentication before the recovery, enable authentication again:",
                    ShellCommand("etcdctl auth enable"),
                ),
                hinders=False,
            )
        return
    problem, next_step = find_login_problem(login, users)
    if problem:
        yield EnvironmentDifference(
            code="login.unknown", summary=f"{problem} (snapshot taken at {snapshot_time})", before=next_step
        )
        return
    result = users.result if users is not None and is_same_name(users.login, login.user) else ""
    usernames = format_other_users(users, login.user) if users is not None else ""
    if users is not None and not usernames and (result == LoginResult.FITS or not login.user):
        return
    code = "login.of_then"
    summary = f"the restore reverts etcd users and their passwords to the snapshot taken at {snapshot_time}"
    if result == LoginResult.CHANGED:
        code = "login.changed"
        summary = (
            f"the configured password of etcd user {login.user} did not match the snapshot taken at {snapshot_time}, "
            "so it has been changed since or is wrong"
        )
    after = reset_passwords_hint(usernames) if usernames else ""
    yield EnvironmentDifference(code=code, summary=summary, after=after, hinders=False)


def find_login_problem(
    login: LoginIdentity, users: KnownUsers | None, *, source: str = "the snapshot"
) -> tuple[str, str]:
    """Return a (problem, hint) pair if the restored cluster would reject the configured credentials.

    Both strings are empty if no problem is detected.
    """
    if login.has_certificate and not login.user:
        return "", ""
    names = format_other_users(users, "") if users is not None else ""
    next_step = (
        f"Specify a user that exists in the data ({names or 'root'}) with --user NAME --password-file FILE, or with "
        "etcd.username and etcd.password_file in the configuration. If you do not have the user's password, choose a "
        "new one. The recovery asks before it sets that password, which other clients of the user then need too."
    )
    if not login.user:
        return f"etcd authentication is enabled in {source}, but no user is configured", next_step
    if users is None:
        return "", ""
    is_known = any(is_same_name(name, login.user) for name in users.names) or users.count > len(users.names)
    if is_same_name(users.login, login.user) and users.result in (LoginResult.NO_USER, LoginResult.NO_PASSWORD):
        is_known = False
    if is_known:
        return "", ""
    return f"in {source}, the configured etcd user {login.user} does not exist or has no password", next_step


def format_other_users(users: KnownUsers, login: str) -> str:
    names = [escape_unprintable(name) for name in users.names if not (login and is_same_name(name, login))]
    more = users.count - len(users.names)
    if any(map(is_pseudonym, names)):
        return f"{format_count(len(names) + more, 'user')}, whose names are shown with --identity FILE"
    if more:
        names.append(f"{more} more")
    return ", ".join(names)


def reset_passwords_hint(usernames: str) -> str:
    return hint(
        f"The passwords of these etcd users revert to their values in the snapshot: {usernames}.",
        "If a password was changed after the snapshot was taken, set it again in the recovered cluster:",
        ShellCommand("etcdctl user passwd NAME"),
    )
