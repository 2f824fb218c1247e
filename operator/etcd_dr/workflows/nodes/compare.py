"""Compare a snapshot with the environment that it would be restored into.

- Comparisons are read-only and have timeouts. If a comparison fails, the error is logged and the recovery can still be
  planned. The rules that interpret the differences are in `domain/nodes/environment.py`.
- Nodes are read concurrently. Unreachable nodes and unreadable files are skipped. A missing file is treated as matching
  the snapshot, because a recovery restores it.
- The expected values come from the snapshot's manifest. Older manifests lack these values, and no manifest contains the
  EncryptionConfiguration keys. In these cases, the values are read from the snapshot's control-plane files if a
  decryption key is available.
- Private keys are read from the nodes only if those keys are already being backed up with snapshots.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import PurePosixPath
from urllib.parse import urlsplit

from etcd_dr.concurrency import run_all
from etcd_dr.config.target import Target
from etcd_dr.domain.auth_users import LoginResult
from etcd_dr.domain.nodes.environment import (
    EnvironmentDifference,
    LoginIdentity,
    MachineIdentity,
    compare_login,
    compare_node_files,
    compare_stale_resources,
    missing_keys_difference,
)
from etcd_dr.domain.nodes.keys import (
    ENCRYPTION_CONFIG_FLAG,
    SIGNING_KEY_FLAG,
    VERIFICATION_KEY_FLAG,
    KeyFile,
    NodeFingerprints,
    fingerprint_node_files,
    read_flags,
)
from etcd_dr.domain.platforms import platform_of_files
from etcd_dr.domain.snapshots.control_plane_files import ControlPlaneFile, find_control_plane_file, parse_name
from etcd_dr.domain.snapshots.key_files import has_key_file_name, is_key_file
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.stale_state import StaleKubernetesState
from etcd_dr.errors import Cancelled, ConfigError, EtcdDrError, NodeError, NodeUnreachable
from etcd_dr.ports.codec import Decoder
from etcd_dr.ports.context import Context
from etcd_dr.ports.control_plane import ControlPlane, InspectableNode, Node
from etcd_dr.ports.encryption_at_rest import ListKeys
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.control_plane_files import try_read_control_plane_files
from etcd_dr.workflows.sealing import Unsealer

_INSPECT_TIMEOUT_SECONDS = 10.0
_DEFAULT_API_SERVER_MANIFEST = "/etc/kubernetes/manifests/kube-apiserver.yaml"
_MAX_FILE_BYTES = 1 << 20
_FILE_TIMEOUT_SECONDS = 15.0
_PARALLEL_NODES = 8


def find_machines(
    kubernetes_state: StaleKubernetesState, control_plane: ControlPlane | None
) -> tuple[MachineIdentity, ...]:
    """Return the identity of each configured node.

    No nodes are contacted if every Kubernetes node in the snapshot can be matched to a configured node by name.
    """
    if control_plane is None:
        return ()
    machines = tuple(MachineIdentity(frozenset({node.name}), was_inspected=True) for node in control_plane.nodes)
    all_known = all(any(machine.matches(node) for machine in machines) for node in kubernetes_state.nodes)
    if all_known or not machines:
        return machines
    return tuple(run_all(_identify_machine, control_plane.nodes))


def _identify_machine(node: InspectableNode) -> MachineIdentity:
    try:
        launch = node.inspect(deadline=_INSPECT_TIMEOUT_SECONDS).etcd
    except NodeError:
        launch = None
    if launch is None:
        return MachineIdentity(frozenset({node.name}), was_inspected=False)
    urls = (*launch.peer_urls, *launch.client_urls)
    hosts: Iterator[str] = (host for url in urls if (host := urlsplit(url).hostname))
    return MachineIdentity(frozenset({node.name, launch.member_name, *hosts}), was_inspected=True)


def describe_control_plane_files(files: Iterable[ControlPlaneFile], context: Context) -> tuple[NodeFingerprints, ...]:
    """Return the non-secret metadata of the control-plane files, grouped by node.

    If an error occurs, it is logged and an empty tuple is returned.
    """
    by_origin: dict[str, dict[str, bytes]] = {}
    for file in files:
        origin, path = parse_name(file.name)
        by_origin.setdefault(origin, {})[path] = file.body
    try:
        summaries = [_fingerprint(origin, bodies) for origin, bodies in sorted(by_origin.items())]
    except Exception as error:  # noqa: BLE001 - optional metadata must not fail a snapshot
        context.events.emit(
            "companions.not_described", level="warning", reason=f"{type(error).__name__}: {error}"[:200]
        )
        return ()
    return tuple(
        node_files for node_files in summaries if node_files.token_keys or node_files.authorities or node_files.flags
    )


def _fingerprint(node: str, files: Mapping[str, bytes]) -> NodeFingerprints:
    return platform_of_files(files).backups.fingerprint_files(node, files)


def compare_nodes(snapshot: Snapshot, environment: RestoreEnvironment) -> Iterator[EnvironmentDifference]:
    control_plane = environment.control_plane
    manifest = snapshot.manifest
    if environment.platform_comparison is not None:
        yield from environment.platform_comparison(snapshot, environment)
    if control_plane is None:
        return
    expected = manifest.expects.nodes if manifest.expects is not None else None
    paths = (
        [parse_name(file.name)[1] for file in manifest.control_plane_files.files]
        if manifest.control_plane_files
        else []
    )
    may_use_encryption = any(map(has_key_file_name, paths)) or any(
        ENCRYPTION_CONFIG_FLAG in node.flags for node in expected or ()
    )
    files = (
        try_read_control_plane_files(environment.archive, snapshot, decoder=environment.decoder)
        if expected is None or manifest.key_files or may_use_encryption
        else ()
    )
    snapshot_nodes = describe_control_plane_files(files, environment.archive.context) if expected is None else expected
    manifests = sorted({_DEFAULT_API_SERVER_MANIFEST, *filter(_is_api_server_manifest, paths)})
    key_files = sorted({parse_name(file.name)[1] for file in files if is_key_file(file)})

    def read(node: Node) -> _NodeFileContents | None:
        return _read_node(
            node, snapshot_nodes=snapshot_nodes, manifests=manifests, key_files=key_files, environment=environment
        )

    results = run_all(read, control_plane.nodes, limit=_PARALLEL_NODES)
    node_contents = [contents for contents in results if contents is not None]
    environment.archive.context.raise_if_cancelled()
    yield from compare_node_files(
        snapshot_nodes, [contents.summary for contents in node_contents], snapshot_id=str(snapshot.id)
    )
    for contents in node_contents:
        yield from _compare_keys(contents, files, snapshot, environment)


def _is_api_server_manifest(path: str) -> bool:
    name = PurePosixPath(path)
    return "apiserver" in name.name and name.suffix not in (".crt", ".key", ".pem", ".conf")


@dataclass(frozen=True, slots=True)
class _NodeFileContents:
    """The files read from one node. `bodies` contains secrets and must not be logged."""

    summary: NodeFingerprints
    key_files: Sequence[str]
    bodies: Mapping[str, bytes] = field(repr=False)


def _read_node(
    node: Node,
    *,
    snapshot_nodes: Sequence[NodeFingerprints],
    manifests: Sequence[str],
    key_files: Sequence[str],
    environment: RestoreEnvironment,
) -> _NodeFileContents | None:
    """Read a node's files for comparison with the snapshot. Return None if the node is unreachable.

    EncryptionConfiguration paths come from the API server's flags, or from `key_files` if the flags are unknown.
    """
    bodies = {path: body for path, body in environment.planned_files.get(node.name, {}).items() if path in manifests}
    absent = set(environment.replaced_files.get(node.name, ()))
    unreadable: set[str] = set()

    def read(paths: Iterable[str]) -> None:
        for path in paths:
            if path in bodies or path in absent or path in unreadable:
                continue
            environment.archive.context.raise_if_cancelled()
            try:
                body = node.read_file(path, limit_bytes=_MAX_FILE_BYTES, deadline=_FILE_TIMEOUT_SECONDS)
            except NodeUnreachable:
                raise
            except NodeError:
                unreadable.add(path)
                continue
            if body is None:
                absent.add(path)
            else:
                bodies[path] = body

    expected = [node_files for node_files in snapshot_nodes if node_files.node == node.name] or list(snapshot_nodes)
    tokens = {file.path: file for node_files in expected for file in node_files.token_keys}
    authorities = {file.path: file for node_files in expected for file in node_files.authorities}
    try:
        read(manifests)
        flags: dict[str, tuple[str, ...]] = {}
        for body in bodies.values():
            flags |= read_flags(body)
        flags = flags or next((dict(node_files.flags) for node_files in expected if node_files.flags), {})
        token_flags = (VERIFICATION_KEY_FLAG, SIGNING_KEY_FLAG) if snapshot_nodes else (VERIFICATION_KEY_FLAG,)
        token_paths = {*tokens, *(path for flag in token_flags for path in flags.get(flag, ()))}
        key_files = flags.get(ENCRYPTION_CONFIG_FLAG, ()) if flags else key_files
        read(sorted({*token_paths, *authorities, *key_files}))
    except NodeUnreachable:
        return None
    summary = fingerprint_node_files(node.name, bodies, token_paths=token_paths)
    return _NodeFileContents(
        NodeFingerprints(
            node=node.name,
            token_keys=() if unreadable & token_paths else _with_restored_files(summary.token_keys, tokens, absent),
            authorities=_with_restored_files(summary.authorities, authorities, absent),
            flags=flags,
        ),
        key_files,
        bodies,
    )


def _with_restored_files(
    current: Sequence[KeyFile], stored: Mapping[str, KeyFile], absent: Iterable[str]
) -> tuple[KeyFile, ...]:
    return (*current, *(stored[path] for path in sorted(absent) if path in stored))


def _compare_keys(
    contents: _NodeFileContents, files: Sequence[ControlPlaneFile], snapshot: Snapshot, environment: RestoreEnvironment
) -> Iterator[EnvironmentDifference]:
    for path in contents.key_files:
        body = contents.bodies.get(path)
        list_keys = environment.list_keys
        old = find_control_plane_file(files, node=contents.summary.node, path=path) or next(
            filter(is_key_file, files), None
        )
        if body is None or old is None or list_keys is None:
            continue
        try:
            old_keys = list_keys(old.body, subject=old.name)
            current_keys = list_keys(body, subject=path)
        except ConfigError:  # Invalid files are reported when a snapshot is taken.
            continue
        available = {(key.provider, key.name, key.secret) for key in current_keys}
        missing = [key for key in old_keys if (key.provider, key.name, key.secret) not in available]
        if missing:
            yield missing_keys_difference(
                contents.summary.node,
                path,
                [f"{key.provider} {key.name}" for key in missing],
                includes_write_key=missing[0] is old_keys[0],
                snapshot_id=str(snapshot.id),
            )


@dataclass(frozen=True, slots=True, kw_only=True)
class RestoreEnvironment:
    """The environment that a snapshot would be restored into.

    `control_plane` is None if node access is not configured. Calling `decoder` may raise an error if no decryption key
    is available. If `restores_database` is False, only the control-plane files are compared. `replaced_files` maps each
    node to the paths that will be overwritten with the snapshot's files.
    """

    target: Target
    archive: Archive
    decoder: Callable[[], Decoder]
    control_plane: ControlPlane | None = None
    platform_comparison: EnvironmentComparison | None = None
    """Compares the node settings that are available only through the platform's API."""
    read_snapshots: Callable[[], Sequence[Snapshot]] = tuple
    restores_database: bool = True
    replaced_files: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    planned_files: Mapping[str, Mapping[str, bytes]] = field(default_factory=dict)
    """The static pod manifests that the recovery installs, by node and path."""
    list_keys: ListKeys | None = None
    login: LoginIdentity | None = None
    """The etcd credentials in use. If None, they are derived from `target`."""
    compares_password: bool = False
    """Whether the caller compares the password with the data. A recorded mismatch may concern another password."""
    has_auth_now: bool = False
    """Whether the cluster's newest snapshot has authentication enabled."""
    unsealer: Unsealer | None = None


EnvironmentComparison = Callable[[Snapshot, RestoreEnvironment], Iterator[EnvironmentDifference]]


def _compare_authentication(snapshot: Snapshot, environment: RestoreEnvironment) -> Iterator[EnvironmentDifference]:
    etcd = environment.target.etcd
    users = snapshot.expects.users if snapshot.expects is not None else None
    if environment.compares_password and users is not None and users.result == LoginResult.CHANGED:
        users = users.replace(result="")
    if etcd is not None:
        yield from compare_login(
            taken_at=snapshot.taken_at,
            is_auth_enabled=snapshot.manifest.database.auth_enabled,
            has_auth_now=environment.has_auth_now,
            users=users,
            login=environment.login or LoginIdentity(user=etcd.username or "", has_certificate=etcd.cert is not None),
        )


def _compare_kubernetes_state(snapshot: Snapshot, environment: RestoreEnvironment) -> Iterator[EnvironmentDifference]:
    expects = snapshot.expects
    target = environment.target
    if expects is not None and expects.left is not None:
        machines = find_machines(expects.left, environment.control_plane)
        removes = target.control_plane is not None and target.etcd is not None
        yield from compare_stale_resources(expects.left, machines, removes_addresses=removes)


def compare_environment(snapshot: Snapshot, environment: RestoreEnvironment) -> tuple[EnvironmentDifference, ...]:
    if environment.unsealer is not None:
        snapshot = environment.unsealer.unseal_snapshot(snapshot)
    differences: list[EnvironmentDifference] = []
    # The nodes' files matter even if the etcd data does not come from the snapshot.
    comparisons: Sequence[EnvironmentComparison] = (
        (_compare_authentication, compare_nodes, _compare_kubernetes_state)
        if environment.restores_database
        else (compare_nodes,)
    )
    for comparison in comparisons:
        environment.archive.context.raise_if_cancelled()
        try:
            differences += comparison(snapshot, environment)
        except Cancelled:
            raise
        except EtcdDrError as error:
            environment.archive.context.events.emit(
                "surroundings.not_compared", level="warning", error_code=error.code, reason=str(error)[:200]
            )
    return tuple(differences)
