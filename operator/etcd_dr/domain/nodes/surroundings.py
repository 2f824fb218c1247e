"""What a snapshot expects of the world that it wakes up in, where today's differs, and what follows from that.

- A restored database is as old as its snapshot; nodes, keys and passwords are of today. Where they do not fit, etcd
  serves and the cluster does not work: tokens are refused, nobody can log in, writes wait for a service that is gone.
- `Expectations` are found while the plain file is at hand, and kept with the snapshot: public parts of keys, without
  any secret, and small. Which file is which follows from the API server's flags where its manifest is among the
  files, else from usual names.
- A `Difference` is only what was seen to differ. What cannot be looked at is no difference, and no proof that all
  fits.
- A token holds while the API server that is asked accepts the key that signed it, and a certificate while its
  authority is trusted. So public keys are compared, not files: another form, an additional key, and a renewed
  certificate are no difference.
- Another key has two readings, and both are said: the node was built anew (the old key is right), or the key was
  changed on purpose (the new one is, and the old may have leaked). Nothing is changed by itself.
- etcd keeps its users in the database, so a restored cluster asks for the passwords of the snapshot's day. Of a
  client certificate nothing is claimed: etcd takes its common name for the user, and no password is asked for.
- A node is there if anything that it is called, or any address of it, is one of today's. Where a machine of today
  could not be looked at and is none that the snapshot knows, it may be any of them: then none is called gone. Nor is
  any where none of them is one of today's: etcd may have machines of its own.
- Only addresses of API servers are removed by a recovery. Nodes and webhooks that are gone are named, with the
  commands.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from ipaddress import ip_network

from pydantic import Field

from etcd_dr.domain.cluster_content import ClusterContent, KnownUsers, LoginResult
from etcd_dr.domain.left_behind import (
    ClosedWebhook,
    KeptNode,
    KubernetesLeft,
    address_of,
    delete_nodes,
    switch_off,
    webhook_words,
)
from etcd_dr.domain.nodes.keys import ENCRYPTS, NodeFiles
from etcd_dr.domain.records import StoredRecord
from etcd_dr.domain.text import for_count, moment, plain
from etcd_dr.hints import ShellCommand, hint

_CONSEQUENCES = {
    "front-proxy-ca": "aggregated APIs, such as the metrics API, reject requests from the API server until they load the new CA",
    "etcd/ca": "etcd rejects members and clients whose certificates were signed by the old CA",
}
_OF_ANY_AUTHORITY = (
    "TLS authentication with the API server fails for kubelets, kubeconfigs and pods that use the old CA"
)


class Expectations(StoredRecord):
    """The environment that the database and its companion files depend on. A field is None if it was not checked."""

    nodes: tuple[NodeFiles, ...] | None = Field(default=None, exclude_if=lambda value: value is None)
    """For each node, the public parts of its keys and CA certificates, and its API server's flags."""
    users: KnownUsers | None = None
    """The users in etcd's own authentication. Also None if authentication is disabled."""
    left: KubernetesLeft | None = None
    """Resources outside the database that might not exist at the time of a restore. Also None if etcd has no Kubernetes
    data."""
    events: int | None = None
    """The number of keys that are Kubernetes events, which expire within hours."""
    content: ClusterContent | None = Field(default=None, exclude_if=lambda value: value is None)
    """Fingerprints that identify the cluster regardless of its etcd cluster ID. Each digest is the SHA-256 of
    `etcd-dr:<cluster>`, a zero byte and the value, so it does not disclose the value."""

    def with_news(self, found: Expectations) -> Expectations:
        """Return these with what was found later; what was not looked at then stays."""
        return self.replace(**{name: value for name, value in vars(found).items() if value is not None})


class Difference(StoredRecord):
    """One thing that does not fit. Texts are as in findings: a lowercase summary, steps in full sentences."""

    code: str
    """Stable, such as `login.changed`."""
    summary: str
    """What differs, between what, and what comes of it after the recovery."""
    before: str = ""
    """What a person can do about it before, with a command that can be pasted."""
    after: str = ""
    """What is done about it after the data is in place, and by whom."""
    hinders: bool = True
    """Whether the cluster does not work as before until something is done."""


def compare_node_files(
    then: Sequence[NodeFiles], now: Sequence[NodeFiles], *, snapshot_id: str
) -> Iterator[Difference]:
    """Yield where nodes differ from a snapshot's, and from each other. `then` is empty where nothing is known of it."""
    yield from _tokens(then, now, snapshot_id)
    yield from _authorities(then, now)
    yield from _flags(then, now)


def compare_by_hand(expected: Expectations | None, unseen: Sequence[str], *, snapshot_id: str) -> tuple[str, ...]:
    """Return what a person compares on nodes that could not be seen, where the snapshot knows keys; as full sentences."""
    paths = sorted({file.path for node in (expected and expected.nodes) or () for file in node.token_keys})
    if not paths or not unseen:
        return ()
    told = (
        f"Could not inspect {', '.join(unseen)}, so the service account keys ({', '.join(paths)}) were not checked. "
        "They may not match the recovered data."
    )
    fetch = f"etcd-dr snapshot fetch {snapshot_id} --companions NEW-DIRECTORY"
    return (
        hint(
            told,
            "If the keys differ, pods may get 401 errors. Download the snapshot's companion files and compare the "
            "keys:",
            ShellCommand(fetch),
        ),
    )


def _tokens(then: Sequence[NodeFiles], now: Sequence[NodeFiles], snapshot_id: str) -> Iterator[Difference]:
    known = [node for node in now if node.accepted]
    signed = frozenset().union(*(node.signing or node.accepted for node in then))
    others = [node for node in known if signed and not signed & node.accepted]
    if others:
        same = [node for node in known if node not in others]
        paths = _changed_paths(then, others)
        yield Difference(
            code="tokens.refused",
            summary=(
                (
                    f"the service account key on {_names(others)} ({', '.join(paths)}) has changed since the "
                    "snapshot was taken. API servers with the new key reject the existing tokens of pods and "
                    "Secrets with HTTP 401"
                )
                + (f" (the key on {_names(same)} is unchanged)" if same else "")
            ),
            before=hint(
                "If the node was reinstalled, restore the old key from the snapshot's companion files as part of "
                "the recovery:",
                ShellCommand(f"etcd-dr recover plan {' '.join(f'--put-back {path}' for path in paths)}"),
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
                ShellCommand(f"etcd-dr snapshot fetch {snapshot_id} --companions NEW-DIRECTORY"),
            ),
        )
    for group in (others, [node for node in known if node not in others]):
        yield from _tokens_among(group)


def _tokens_among(nodes: Sequence[NodeFiles]) -> Iterator[Difference]:
    """Yield where one signs what another one, or itself, does not accept."""
    for signer in nodes:
        keys = signer.signing or signer.accepted
        deaf = [node for node in nodes if not keys & node.accepted]
        if deaf:
            path = next(file.path for file in signer.token_keys if set(file.keys) & keys)
            yield Difference(
                code="tokens.nodes_differ",
                summary=f"{signer.node} signs tokens with a key ({path}) that the API server on {_names(deaf)} does "
                "not accept, so pods get 401 errors from that API server",
                before=hint(
                    "Install the same service account key pair on all control-plane nodes. Copy it from the node "
                    "that signed the existing tokens. To compare the keys, run this command on each node:",
                    ShellCommand(f"openssl pkey -in {path} -pubout | sha256sum"),
                ),
                after="Restart kube-apiserver and kube-controller-manager on each node where you changed the key "
                "files.",
            )
            return


def _authorities(then: Sequence[NodeFiles], now: Sequence[NodeFiles]) -> Iterator[Difference]:
    for path in sorted({file.path for node in (*then, *now) for file in node.authorities}):
        trusted = frozenset().union(*(_trusted(node, path) for node in then))
        known = [node for node in now if _trusted(node, path)]
        others = [node for node in known if trusted and not trusted & _trusted(node, path)]
        consequence = next((text for name, text in _CONSEQUENCES.items() if f"/{name}." in path), _OF_ANY_AUTHORITY)
        if others:
            yield Difference(
                code="authority.changed",
                summary=f"the CA on {_names(others)} ({path}) has changed since the snapshot was taken, so "
                f"{consequence}",
                before=hint(
                    "If the node was reinstalled, create a plan that restores all of the snapshot's companion "
                    "files, including the matching certificates:",
                    ShellCommand("etcd-dr recover plan --put-back all"),
                    "If the CA was rotated on purpose, keep the new CA.",
                ),
                after="If you keep the new CA, use it to issue new certificates for the other nodes, or rejoin "
                "those nodes. Then restart all workloads.",
            )
        same = [node for node in known if node not in others]
        for group in (others, same):
            apart = [node for node in group[1:] if not _trusted(group[0], path) & _trusted(node, path)]
            if apart:
                yield Difference(
                    code="authority.nodes_differ",
                    summary=f"the CA in {path} on {group[0].node} differs from the CA on {_names(apart)}, so "
                    f"{consequence}",
                    before=hint(
                        "Install the same CA on all control-plane nodes. To compare the CAs, run this command on "
                        "each node:",
                        ShellCommand(f"openssl x509 -noout -fingerprint -sha256 -in {path}"),
                    ),
                )


def _trusted(node: NodeFiles, path: str) -> frozenset[str]:
    return frozenset(key for file in node.authorities if file.path == path for key in file.keys)


def lacking_keys(node: str, path: str, names: Sequence[str], *, encrypted_last: bool, snapshot_id: str) -> Difference:
    """Return what follows where a key file of today lacks keys, such as `aescbc key1`, that the snapshot's had.

    `encrypted_last`: the one with which new objects were encrypted then is among them, so it is needed for certain.
    """
    keys = f"the snapshot's encryption {for_count(len(names), 'key', 'keys')} {', '.join(names)}"
    closed = (
        "Secrets and other encrypted objects"
        if encrypted_last
        else f"any objects that are still encrypted with {for_count(len(names), 'that key', 'those keys')}"
    )
    return Difference(
        code="encryption.keys_missing",
        summary=f"{path} on {node} is missing {keys}, so {closed} cannot be read after the recovery",
        before=hint(
            "On each control-plane node, add the missing keys after the existing keys in the file. Do not remove "
            "any keys. To download the old file, run:",
            ShellCommand(f"etcd-dr snapshot fetch {snapshot_id} --companions NEW-DIRECTORY"),
        ),
        after="Restart each running API server so that it loads the updated encryption configuration.",
        hinders=encrypted_last,
    )


def _flags(then: Sequence[NodeFiles], now: Sequence[NodeFiles]) -> Iterator[Difference]:
    """Yield the first flag of each kind that does not fit what the database has."""
    before = next((node.flags for node in then if node.flags), None)
    if before is None:
        return
    seen: set[str] = set()
    for node in now:
        for flag, consequence in _changed_flags(before, node.flags) if node.flags else ():
            if flag in seen:
                continue
            seen.add(flag)
            was, now_is = (" and ".join(flags.get(flag, ())) or "not set" for flags in (before, node.flags))
            again = " ".join(f"--{flag}={value}" for value in before.get(flag, ()))
            yield Difference(
                code=f"apiserver.{flag.replace('-', '_')}",
                summary=f"the kube-apiserver flag --{flag} on {node.node} has changed since the snapshot (was {was}, "
                f"now {now_is}), so {consequence}",
                before=f"If this change was not intended, set {again} for kube-apiserver on each node."
                if again
                else f"If this change was not intended, remove --{flag} from kube-apiserver on each node.",
            )


def _changed_flags(
    then: Mapping[str, tuple[str, ...]], now: Mapping[str, tuple[str, ...]]
) -> Iterator[tuple[str, str]]:
    """Yield each flag that does not fit, with what comes of it.

    The first issuer signs, all are accepted; without audiences of its own, an API server takes its issuers for them
    (kube-apiserver, --service-account-issuer, --api-audiences).
    """
    issuers = then.get("service-account-issuer", ())
    accepted = now.get("service-account-issuer", ())
    if issuers and accepted and issuers[0] not in accepted:
        yield "service-account-issuer", "existing tokens are rejected (401)"
    elif issuers and accepted:
        was, is_now = (
            _listed(flags.get("api-audiences", ())) or {*flags["service-account-issuer"]} for flags in (then, now)
        )
        if not was & is_now:
            yield "api-audiences", "existing tokens are rejected (401)"
    if _prefix(then) != _prefix(now):
        yield "etcd-prefix", "the API server cannot find any of the restored objects"
    if ENCRYPTS in then and ENCRYPTS not in now:
        yield ENCRYPTS, "the API server cannot read encrypted objects, such as Secrets"
    if not _contains(now.get("service-cluster-ip-range", ()), then.get("service-cluster-ip-range", ())):
        yield "service-cluster-ip-range", "restored Services have IP addresses outside the current Service IP range"


def _listed(said: Sequence[str]) -> set[str]:
    return {each for values in said for each in values.split(",") if each}


def _prefix(flags: Mapping[str, tuple[str, ...]]) -> str:
    return (flags.get("etcd-prefix") or ("registry",))[-1].strip("/")


def _contains(now: Sequence[str], then: Sequence[str]) -> bool:
    """Whether each range of then lies in one of now; also where one of them is not said, or is none."""
    try:
        ranges, before = ([ip_network(each, strict=False) for each in _listed(said)] for said in (now, then))
    except ValueError:
        return True
    inside = (any(old.version == new.version and old.subnet_of(new) for new in ranges) for old in before)  # type: ignore[arg-type]
    return not ranges or all(inside)


def _changed_paths(then: Sequence[NodeFiles], nodes: Sequence[NodeFiles]) -> list[str]:
    """Return the files with keys for service accounts whose keys are others now."""
    kept = {file.path: set(file.keys) for node in then for file in node.token_keys}
    own = {file.path for node in nodes for file in node.token_keys if not kept.get(file.path, set()) & set(file.keys)}
    return sorted(own & kept.keys()) or sorted(kept)


def _names(nodes: Sequence[NodeFiles]) -> str:
    return " and ".join(filter(None, (", ".join(node.node for node in nodes[:-1]), nodes[-1].node)))


@dataclass(frozen=True, slots=True)
class Machine:
    """A node of today: what it is called, and its addresses. `was_seen` False: there may be more of them."""

    called: frozenset[str]
    was_seen: bool

    def is_that(self, node: KeptNode) -> bool:
        """Whether this is the machine of that node; a name counts with its domain and without it."""
        said = {node.name, *node.addresses}
        said |= {name.partition(".")[0] for name in said if not name.replace(".", "").isdigit()}
        return bool(self.called & said)


def gone_nodes(left: KubernetesLeft, machines: Sequence[Machine]) -> tuple[KeptNode, ...]:
    """Return the nodes of the control plane that are none of today's machines."""
    gone = tuple(node for node in left.nodes if not any(machine.is_that(node) for machine in machines))
    strangers = [m for m in machines if not m.was_seen and not any(m.is_that(node) for node in left.nodes)]
    return () if strangers or len(gone) == len(left.nodes) else gone


def compare_left(left: KubernetesLeft, machines: Sequence[Machine], *, removes_addresses: bool) -> Iterator[Difference]:
    """Yield what is in the snapshot and gone. `removes_addresses`: a recovery here does so."""
    if left.addresses:
        yield _old_addresses(left.addresses, removes_addresses=removes_addresses)
    if gone := gone_nodes(left, machines):
        names = [node.name for node in gone]
        yield Difference(
            code="kubernetes.gone_nodes",
            summary="the snapshot lists control-plane nodes that are no longer part of the cluster: "
            f"{', '.join(names)}",
            after=hint("If these machines are permanently gone, delete their Node objects:", delete_nodes(names)),
            hinders=False,
        )
    if left.webhooks:
        yield closed_webhooks(left.webhooks)


def _old_addresses(keys: Sequence[str], *, removes_addresses: bool) -> Difference:
    addresses = ", ".join(map(address_of, keys))
    commands = [ShellCommand(f"etcdctl del {key}") for key in keys if address_of(key)]
    return Difference(
        code="kubernetes.old_addresses",
        summary=f"the snapshot contains stale API server addresses that never expire ({addresses}), so some "
        "in-cluster requests may fail",
        after="The recovery removes the stale addresses automatically before it starts an API server."
        if removes_addresses
        else hint(
            "Delete the stale API server addresses. A running API server registers its own address again within ten "
            "seconds:",
            *commands,
        ),
        hinders=not removes_addresses,
    )


def closed_webhooks(webhooks: Sequence[ClosedWebhook]) -> Difference:
    """Return what is said of webhooks that refuse everything. That is no worse than it was before the disaster."""
    return Difference(
        code="kubernetes.closed_webhooks",
        summary=f"required admission webhooks are unavailable and block all matching writes: {webhook_words(webhooks)}",
        after=hint(
            "If writes are rejected, change failurePolicy from Fail to Ignore until the webhooks are running again:",
            switch_off(webhooks),
        ),
        hinders=False,
    )


@dataclass(frozen=True, slots=True)
class LoginInUse:
    """How etcd is logged in to. `user` empty: without a name, so by certificate or not at all."""

    user: str = ""
    has_certificate: bool = False


def compare_login(
    *, taken_at: datetime, asks_for_login: bool, users: KnownUsers | None, login: LoginInUse
) -> Iterator[Difference]:
    """Yield where the login of today does not fit a snapshot of that time. `users` None: they were not looked at."""
    then = moment(taken_at)
    if not asks_for_login:
        if login.user:
            yield Difference(
                code="login.off",
                summary=f"etcd authentication is disabled in the snapshot taken at {then}, but the configuration "
                f"specifies user {login.user}",
                after=hint(
                    "Restoring this snapshot leaves authentication disabled, so any client can read and write. If "
                    "the cluster used authentication before the recovery, enable authentication again:",
                    ShellCommand("etcdctl auth enable"),
                ),
                hinders=False,
            )
        return
    problem, way_out = closed_door(login, users)
    if problem:
        yield Difference(code="login.unknown", summary=f"{problem} (snapshot taken at {then})", before=way_out)
        return
    if not login.user:
        return
    result = users.result if users is not None and users.login == login.user else ""
    others = other_users(users, login.user) if users is not None else ""
    if result == LoginResult.FITS and not others:
        return
    was_changed = result == LoginResult.CHANGED
    told = f"the password of etcd user {login.user} was changed after the snapshot was taken at {then}"
    if not was_changed:
        told = f"the restore reverts all etcd passwords to their values in the snapshot taken at {then}"
    yield Difference(
        code="login.changed" if was_changed else "login.of_then",
        summary=told,
        after=hint(
            f"User {login.user} keeps the password that is configured in etcd-dr. The recovery writes this password "
            "to the restored data before it stops any node.",
            reset_passwords(others) if others else None,
        ),
        hinders=False,
    )


def closed_door(login: LoginInUse, users: KnownUsers | None) -> tuple[str, str]:
    """Return why nobody could log in to the restored cluster, and what to do; empty where that is not known to be so."""
    if login.has_certificate and not login.user:
        return "", ""
    names = ", ".join(map(plain, users.names)) if users is not None else ""
    way_out = (
        f"Set etcd.username to a user that exists in the snapshot ({names or 'root'}). Choose a new password, save "
        "it in a file, and set etcd.password_file to that file. You do not need the old password, because the "
        "recovery replaces it in the restored database."
    )
    if not login.user:
        return "etcd authentication is enabled in the snapshot, but no user is configured", way_out
    if users is None:
        return "", ""
    is_known = login.user in users.names or users.count > len(users.names)
    if users.login == login.user and users.result in (LoginResult.NO_USER, LoginResult.NO_PASSWORD):
        is_known = False
    if is_known:
        return "", ""
    return f"in the snapshot, the configured etcd user {login.user} does not exist or has no password", way_out


def other_users(known: KnownUsers, login: str) -> str:
    """Return the users that keep the passwords of the snapshot's day, for a sentence; empty: there are none."""
    others = [plain(name) for name in known.names if name != login]
    more = known.count - len(known.names)
    return ", ".join([*others, *([f"{more} more"] if more else [])])


def reset_passwords(others: str) -> str:
    """Return the hint for those users after a recovery."""
    return hint(
        f"The passwords of these etcd users revert to their values in the snapshot: {others}.",
        "After the recovery, reset each password that was changed after the snapshot was taken:",
        ShellCommand("etcdctl user passwd NAME"),
    )
