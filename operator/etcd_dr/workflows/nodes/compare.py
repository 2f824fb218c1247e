"""Compare a snapshot with the surroundings that it would wake up in, for plans, drills, readiness and kits.

- Each comparison looks at one thing, read-only and with a deadline. What cannot be looked at is left out; what fails
  in an unforeseen way costs no plan. What a difference means is decided in domain/nodes/surroundings.py.
- Control-plane nodes are read side by side. One that cannot be reached, and a file that cannot be read, are left out;
  a file that a node lacks counts as the snapshot's, because a recovery puts it back.
- What is compared was kept with the snapshot. The companions of older ones are opened, where a key is at hand; so are
  those with an EncryptionConfiguration, whose keys are compared here and kept nowhere.
- Private keys are read only where snapshots have them anyway.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from functools import partial
from pathlib import PurePosixPath
from urllib.parse import urlsplit

from etcd_dr.config import Target
from etcd_dr.domain.left_behind import KubernetesLeft
from etcd_dr.domain.nodes.keys import ACCEPTS, ENCRYPTS, SIGNS, KeyFile, NodeFiles, describe_files, read_flags
from etcd_dr.domain.nodes.surroundings import (
    Difference,
    LoginInUse,
    Machine,
    compare_left,
    compare_login,
    compare_node_files,
    lacking_keys,
)
from etcd_dr.domain.snapshots.companions import CompanionFile, find_companion, has_usual_name, is_key_file, parse_name
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.errors import Cancelled, ConfigError, EtcdDrError, NodeError, NodeUnreachable
from etcd_dr.ports.context import Context
from etcd_dr.ports.control_plane import ControlPlane, Node, SeenNode
from etcd_dr.ports.kubernetes import ListKeys
from etcd_dr.ports.object_store import Decoder
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.snapshots.companions import read_companions

_LOOK_SECONDS = 10.0
_USUAL_MANIFEST = "/etc/kubernetes/manifests/kube-apiserver.yaml"
_LARGEST_BYTES = 1 << 20
_SECONDS_A_FILE = 15.0
_PARALLEL_NODES = 8


def find_machines(left: KubernetesLeft, control_plane: ControlPlane | None) -> tuple[Machine, ...]:
    """Return the configured nodes. They are only asked for more than their names where a node seems to be gone.

    Nothing is returned where there is no way to the nodes.
    """
    if control_plane is None:
        return ()
    named = tuple(Machine(frozenset({node.name}), was_seen=True) for node in control_plane.nodes)
    all_known = all(any(machine.is_that(node) for machine in named) for node in left.nodes)
    if all_known or not named:
        return named
    with ThreadPoolExecutor(len(named), thread_name_prefix="machines") as pool:
        return tuple(pool.map(_look, control_plane.nodes))


def _look(node: SeenNode) -> Machine:
    try:
        launch = node.look(deadline=_LOOK_SECONDS).etcd
    except NodeError:
        launch = None
    if launch is None:
        return Machine(frozenset({node.name}), was_seen=False)
    urls = (*launch.peer_urls, *launch.client_urls)
    hosts: Iterator[str] = (host for url in urls if (host := urlsplit(url).hostname))
    return Machine(frozenset({node.name, launch.member_name, *hosts}), was_seen=True)


def describe_companions(files: Iterable[CompanionFile], context: Context) -> tuple[NodeFiles, ...]:
    """Return the public parts of companions by their origin. What fails here is logged, and costs no snapshot."""
    by_origin: dict[str, dict[str, bytes]] = {}
    for file in files:
        origin, path = parse_name(file.name)
        by_origin.setdefault(origin, {})[path] = file.body
    try:
        described = [describe_files(origin, found) for origin, found in sorted(by_origin.items())]
    except Exception as error:  # noqa: BLE001 - see above
        context.events.emit(
            "companions.not_described", level="warning", reason=f"{type(error).__name__}: {error}"[:200]
        )
        return ()
    return tuple(each for each in described if each.token_keys or each.authorities or each.flags)


def compare_nodes(snapshot: Snapshot, surroundings: Surroundings) -> Iterator[Difference]:
    """Yield where the nodes of today do not fit the snapshot's companions, or each other. Raises Cancelled."""
    plane = surroundings.control_plane
    manifest = snapshot.manifest
    if plane is None:
        return
    expected = manifest.expects.nodes if manifest.expects is not None else None
    names = [parse_name(file.name)[1] for file in manifest.companions.files] if manifest.companions else []
    is_named = any(map(has_usual_name, names)) or any(ENCRYPTS in node.flags for node in expected or ())
    files = _open(snapshot, surroundings) if expected is None or manifest.key_files or is_named else ()
    then = describe_companions(files, surroundings.archive.context) if expected is None else expected
    look = partial(
        _read_node,
        then=then,
        manifests=sorted({_USUAL_MANIFEST, *filter(_starts_api_server, names)}),
        key_files=sorted({parse_name(file.name)[1] for file in files if is_key_file(file)}),
        surroundings=surroundings,
    )
    with ThreadPoolExecutor(_PARALLEL_NODES, thread_name_prefix="compare") as pool:
        looks = [found for found in pool.map(look, plane.nodes) if found is not None]
    surroundings.archive.context.raise_if_cancelled()
    yield from compare_node_files(then, [found.described for found in looks], snapshot_id=str(snapshot.id))
    for found in looks:
        yield from _compare_keys(found, files, snapshot, surroundings)


def _starts_api_server(path: str) -> bool:
    name = PurePosixPath(path)
    return "apiserver" in name.name and name.suffix not in (".crt", ".key", ".pem", ".conf")


def _open(snapshot: Snapshot, surroundings: Surroundings) -> tuple[CompanionFile, ...]:
    """Return the companions, or nothing where there are none or no key at hand opens them."""
    facts = snapshot.manifest.companions
    if facts is None:
        return ()
    try:
        return read_companions(surroundings.archive, snapshot.id, facts, decoder=surroundings.decoder())
    except Cancelled:
        raise
    except EtcdDrError:  # a verification says what is wrong with them
        return ()


@dataclass(frozen=True, slots=True)
class _Look:
    """What was seen on one node. `bodies` are secret."""

    described: NodeFiles
    key_files: Sequence[str]
    bodies: Mapping[str, bytes] = field(repr=False)


def _read_node(
    node: Node,
    *,
    then: Sequence[NodeFiles],
    manifests: Sequence[str],
    key_files: Sequence[str],
    surroundings: Surroundings,
) -> _Look | None:
    """Return what a node has of the files that matter; None where it cannot be reached.

    `key_files` are those of the companions. They count where no flags of an API server say which it is started with.
    """
    found: dict[str, bytes] = {}
    absent = set(surroundings.put_back.get(node.name, ()))
    unread: set[str] = set()

    def read(paths: Iterable[str]) -> None:
        for path in (path for path in paths if path not in found.keys() | absent | unread):
            surroundings.archive.context.raise_if_cancelled()
            try:
                body = node.read_file(path, limit_bytes=_LARGEST_BYTES, deadline=_SECONDS_A_FILE)
            except NodeUnreachable:
                raise
            except NodeError:
                unread.add(path)
                continue
            if body is None:
                absent.add(path)
            else:
                found[path] = body

    own = [each for each in then if each.node == node.name] or list(then)
    tokens = {file.path: file for each in own for file in each.token_keys}
    authorities = {file.path: file for each in own for file in each.authorities}
    try:
        read(manifests)
        flags: dict[str, tuple[str, ...]] = {}
        for body in found.values():
            flags |= read_flags(body)
        flags = flags or next((dict(each.flags) for each in own if each.flags), {})
        named = (ACCEPTS, SIGNS) if then else (ACCEPTS,)
        token_paths = {*tokens, *(path for flag in named for path in flags.get(flag, ()))}
        key_files = flags.get(ENCRYPTS, ()) if flags else key_files
        read(sorted({*token_paths, *authorities, *key_files}))
    except NodeUnreachable:
        return None
    described = describe_files(node.name, found, token_paths=token_paths)
    return _Look(
        NodeFiles(
            node=node.name,
            token_keys=() if unread & token_paths else _with_kept(described.token_keys, tokens, absent),
            authorities=_with_kept(described.authorities, authorities, absent),
            flags=flags,
        ),
        key_files,
        found,
    )


def _with_kept(seen: Sequence[KeyFile], kept: Mapping[str, KeyFile], absent: Iterable[str]) -> tuple[KeyFile, ...]:
    return (*seen, *(kept[path] for path in sorted(absent) if path in kept))


def _compare_keys(
    found: _Look, files: Sequence[CompanionFile], snapshot: Snapshot, surroundings: Surroundings
) -> Iterator[Difference]:
    """Yield the keys of the snapshot's EncryptionConfiguration that a node's file of today lacks."""
    for path in found.key_files:
        body = found.bodies.get(path)
        list_keys = surroundings.list_keys
        old = find_companion(files, node=found.described.node, path=path) or next(filter(is_key_file, files), None)
        if body is None or old is None or list_keys is None:
            continue
        try:
            had, has = list_keys(old.body, subject=old.name), list_keys(body, subject=path)
        except ConfigError:  # tried and told where a snapshot is taken
            continue
        there = {(key.provider, key.name, key.secret) for key in has}
        lacking = [key for key in had if (key.provider, key.name, key.secret) not in there]
        if lacking:
            yield lacking_keys(
                found.described.node,
                path,
                [f"{key.provider} {key.name}" for key in lacking],
                encrypted_last=lacking[0] is had[0],
                snapshot_id=str(snapshot.id),
            )


@dataclass(frozen=True, slots=True, kw_only=True)
class Surroundings:
    """Where a snapshot would wake up. `control_plane` None: there is no way to the nodes.

    `decoder` may raise, where no key is at hand. `restores`: its database comes back with it; else only its
    companions matter. `put_back`: the files that are taken from the snapshot in any case, by node.
    """

    target: Target
    archive: Archive
    decoder: Callable[[], Decoder]
    control_plane: ControlPlane | None = None
    restores: bool = True
    put_back: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    list_keys: ListKeys | None = None
    login: LoginInUse | None = None
    """What the members are asked with, where the target does not say it all."""


Comparison = Callable[[Snapshot, Surroundings], Iterator[Difference]]


def _login(snapshot: Snapshot, surroundings: Surroundings) -> Iterator[Difference]:
    etcd = surroundings.target.etcd
    expects = snapshot.expects
    if etcd is not None:
        yield from compare_login(
            taken_at=snapshot.taken_at,
            asks_for_login=snapshot.manifest.database.auth_enabled,
            users=expects.users if expects is not None else None,
            login=surroundings.login or LoginInUse(user=etcd.username or "", has_certificate=etcd.cert is not None),
        )


def _left(snapshot: Snapshot, surroundings: Surroundings) -> Iterator[Difference]:
    expects = snapshot.expects
    target = surroundings.target
    if expects is not None and expects.left is not None:
        machines = find_machines(expects.left, surroundings.control_plane)
        removes = target.control_plane is not None and target.etcd is not None
        yield from compare_left(expects.left, machines, removes_addresses=removes)


def compare_surroundings(snapshot: Snapshot, surroundings: Surroundings) -> tuple[Difference, ...]:
    """Return what does not fit, in the order of the comparisons. Raises Cancelled."""
    found: list[Difference] = []
    # What nodes have matters also where members get their data from elsewhere.
    comparisons: Sequence[Comparison] = (_login, compare_nodes, _left) if surroundings.restores else (compare_nodes,)
    for comparison in comparisons:
        surroundings.archive.context.raise_if_cancelled()
        try:
            found += comparison(snapshot, surroundings)
        except Cancelled:
            raise
        except EtcdDrError as error:
            surroundings.archive.context.events.emit(
                "surroundings.not_compared", level="warning", error_code=error.code, reason=str(error)[:200]
            )
    return tuple(found)
