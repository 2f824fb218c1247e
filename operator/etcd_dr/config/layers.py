"""Who says what: flags, variables, the file and etcdctl's environment, as layers of which one target is made.

- Order, strongest first: flags; `ETCD_DR_STORE` and `ETCD_DR_CLUSTER`; the file with its `ETCD_DR_…` overrides;
  etcdctl's environment. The last one only fills the place of a file that is not there: a shell with `ETCDCTL_ENDPOINTS`
  of another cluster must never redirect a cluster that the file describes. Without a file flags lie over it one by one,
  as with etcdctl.
- A StatefulSet that is named is a cluster of its own, unless the file has one with this set, or `--cluster` names one
  without nodes: the file's only cluster may well be the one that the set runs in. etcdctl's environment does not count.
- Each source is a layer: a mapping with the names of the options, which etcdctl's variables share. So what was said and does
  not count, and what may belong to two clusters, can be told: it is a note for the user.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import fields
from datetime import timedelta
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar

from pydantic import BaseModel, ValidationError

from etcd_dr.config import PODS_VARIABLES
from etcd_dr.config.fields import complaints, parse_duration
from etcd_dr.config.stores import STRAY, StoreSection, read_store
from etcd_dr.config.target import Discovery, Target
from etcd_dr.domain.layout import is_cluster_name
from etcd_dr.domain.text import for_count
from etcd_dr.errors import ConfigError, StoreMisconfigured, UsageError
from etcd_dr.hints import ShellCommand, hint

if TYPE_CHECKING:
    from etcd_dr.config.cluster import (
        ClusterSection,
    )
    from etcd_dr.config.connections import EtcdSection, NodeSection
    from etcd_dr.config.model import Config, EncryptionSection


STORE_VARIABLE = "ETCD_DR_STORE"
CLUSTER_VARIABLE = "ETCD_DR_CLUSTER"
TALOS_VARIABLE = "TALOSCONFIG"
_LONGEST_TIMEOUT = timedelta(days=1)
_TRUTH = {"1": True, "t": True, "true": True, "0": False, "f": False, "false": False}

_Section = TypeVar("_Section", bound=BaseModel)
Said = Mapping[str, Any]
"""What the command line says, by the names of its options; what it does not say is not there."""
Layer = Mapping[str, Any]
"""What one source says of the members, by the names that options and etcdctl's variables have in common."""
ETCDCTL_FIELDS = ("endpoints", "cacert", "cert", "key", "insecure_skip_tls_verify", "dial_timeout", "command_timeout")
DISCOVERY_FIELDS = ("discovery_srv", "discovery_srv_name", "insecure_discovery")
_SECTION_KEYS = ("cacert", "cert", "key", "insecure_skip_tls_verify", "dial_timeout", "username", "password_file")
_UNKNOWN = re.compile(
    "ETCDCTL_(?!(ENDPOINTS|CACERT|CERT|KEY|USER|PASSWORD|INSECURE_SKIP_TLS_VERIFY|DISCOVERY_SRV|DISCOVERY_SRV_NAME|"
    "INSECURE_DISCOVERY|API|DEBUG|HEX|WRITE_OUT|.*_TIMEOUT|KEEPALIVE_.*)$).+"
)
"""Variables that may say which cluster answers, and are not read here."""
_TALOS = {"talosconfig": "config_file", "context": "context", "nodes": "nodes"}
"""The options about Talos, and the keys of its section."""
_PODS = {"statefulset": "statefulset", "pods_kubeconfig": "kubeconfig", "pods_context": "context"}


def resolve_target(config: Config | None, said: Said, environment: Mapping[str, str]) -> Target:
    """Return what a command works on. `config` None: there is no file.

    Raises UsageError for flags that do not fit, ConfigError for the rest.
    """
    flags = _flags(said)
    name = said.get("cluster") or environment.get(CLUSTER_VARIABLE, "").strip(STRAY) or None
    if name is not None and not is_cluster_name(name):
        raise UsageError(
            "a cluster name must consist of 1 to 63 lowercase letters, digits, '.', '_' or '-', and must start and "
            "end with a letter or digit",
            subject="--cluster" if said.get("cluster") else CLUSTER_VARIABLE,
        )
    target = Target(name=name)
    talos = {key: said[option] for option, key in _TALOS.items() if option in said}
    pods = {
        key: text for key, variable in PODS_VARIABLES.items() if (text := environment.get(variable, "").strip(STRAY))
    }
    pods = ({} if talos else pods) | {key: said[option] for option, key in _PODS.items() if option in said}
    if config is not None:
        is_whole = bool("store" in said or "endpoints" in flags or flags.get("discovery_srv") or talos)
        if "statefulset" in pods:
            target = _from_file_by_set(config, name, pods["statefulset"])
        else:
            target = _from_file(config, name, may_be_unknown=is_whole)
    if pods:
        target = _with_pods(target, pods, said)
    if target.etcd is None and target.talos is None and not talos:
        target = _from_etcdctl(target, flags, environment)
    else:
        is_said = bool(talos or flags.get("endpoints") or "statefulset" in pods)
        target = _beside_etcdctl(target, flags, environment, by_command_line=is_said)
    talosconfig = environment.get(TALOS_VARIABLE, "").strip(STRAY)
    if not (target.etcd or target.discovery or target.talos or talos) and talosconfig:
        # talosctl's variable fills the place of a file that is not there, as etcdctl's do.
        talos = {"config_file": talosconfig}
    if talos or target.talos is not None:
        target = _with_talos(target, talos, flags)
    target = target.replace(etcd_notes=(*target.etcd_notes, *_trust_notes(target, flags)))
    target = _with_store(target, config, said, environment)
    if target.store is not None and target.store.note:
        target = target.replace(notes=(*target.notes, target.store.note))
    if target.chart_secrets is not None:
        target = _with_credentials_check(target, config, environment)
    return _with_keys(_with_ssh(target, said), said)


def resolve_all(config: Config) -> tuple[Target, ...]:
    """Return every cluster of the file, for the operator."""
    return tuple(_of_cluster(config, cluster) for cluster in config.clusters)


def _from_file(config: Config, name: str | None, *, may_be_unknown: bool) -> Target:
    """Return the file's cluster of this name, or its only one; where it has none, its general settings alone."""
    known = [cluster.name for cluster in config.clusters]
    if name is None and len(known) > 1:
        raise UsageError(
            f"the configuration has {len(known)} clusters: {', '.join(known)}",
            next_step=f"Select a cluster, for example with --cluster {known[0]}.",
        )
    for cluster in config.clusters:
        if name in (None, cluster.name):
            return _of_cluster(config, cluster)
    if known and not may_be_unknown:
        raise UsageError(
            f"no such cluster in the configuration (configured clusters: {', '.join(known)})",
            subject=f"cluster {name}",
            next_step=f"Select a configured cluster, for example with --cluster {known[0]}, or specify another file "
            "with --config.",
        )
    return _settings(config, name=name, store=config.stores[0] if len(config.stores) == 1 else None)


def _from_file_by_set(config: Config, name: str | None, statefulset: str) -> Target:
    """Return the file's cluster of this name, else the one with this StatefulSet, else its general settings alone."""
    same = [each.name for each in config.clusters if each.pods is not None and each.pods.statefulset == statefulset]
    if name is not None or same:
        return _from_file(config, name or same[0], may_be_unknown=True)
    names = ", ".join(cluster.name for cluster in config.clusters)
    notes = [
        (
            f"ignoring the configured clusters ({names}) because none of them uses the StatefulSet "
            f"{statefulset}. To select a configured cluster, add --cluster NAME."
        )
    ]
    target = _settings(config, name=None, store=config.stores[0] if len(config.stores) == 1 else None)
    return target.replace(notes=tuple(notes) if names else ())


def _of_cluster(config: Config, cluster: ClusterSection) -> Target:
    target = _settings(config, name=cluster.name, store=config.store_of(cluster)).replace(**_shared_with(cluster))
    target = _in_pods(target)
    if cluster.watch is None:
        return target
    drill = cluster.drill
    if cluster.watch.drill is not None:
        drill = drill.model_copy(update={"cron": cluster.watch.drill})
    return target.replace(watched_store=config.store(cluster.watch.store), drill=drill)


def _settings(config: Config, *, name: str | None, store: StoreSection | None) -> Target:
    target = Target(name=name, store=store, upload_grace=config.operator.upload_grace, **_shared_with(config))
    return target.replace(chart_secrets=config.chart_secrets)


def _shared_with(section: Config | ClusterSection) -> dict[str, Any]:
    """Return what a target has under the same name: a new section of a cluster needs a field there, and no more."""
    names = {each.name for each in fields(Target)} - {"name", "store"}
    return {name: getattr(section, name) for name in type(section).model_fields if name in names}


def _with_pods(target: Target, pods: Layer, said: Said) -> Target:
    """Return the target with what flags and variables say of its StatefulSet. Raises UsageError, ConfigError."""
    from etcd_dr.config.connections import ControlPlaneSection, PodsSection  # noqa: PLC0415 - a command loads what it uses

    plane = target.control_plane
    flags = [f"--{option.replace('_', '-')}" for option in _PODS if option in said]
    before = plane.in_pods if plane is not None else None
    keys = {**(before.model_dump(exclude_unset=True) if before is not None else {}), **pods}
    if "statefulset" not in keys:
        if flags:
            raise UsageError(
                "this option applies only to etcd that runs in a StatefulSet",
                subject=flags[0],
                next_step="Add --statefulset NAMESPACE/NAME.",
            )
        return target
    kind = UsageError if "statefulset" in said else ConfigError
    blame = kind("", subject="--statefulset" if "statefulset" in said else PODS_VARIABLES["statefulset"])
    if said.keys() & _TALOS.keys():
        raise UsageError(
            "--talosconfig, --context and --nodes apply only to Talos, but this etcd cluster runs in a StatefulSet",
            next_step="To specify a kubeconfig and its context, use --pods-kubeconfig FILE and --pods-context NAME.",
        )
    if target.talos is not None or (
        plane is not None and (before is None or before.statefulset != keys["statefulset"])
    ):
        runs = f"the StatefulSet {before.statefulset}" if before is not None else f"the platform {target.runs_on}"
        raise kind(
            f"cannot use the StatefulSet {keys['statefulset']}: cluster {target.name} is already configured with "
            f"{runs}",
            subject=blame.subject,
            next_step=f"Specify either {blame.subject} or the cluster name, not both.",
        )
    return _in_pods(
        target.replace(control_plane=ControlPlaneSection(platform="pods", pods=_section(PodsSection, keys, blame)))
    )


def _in_pods(target: Target) -> Target:
    """Return the target with an etcd that knows its StatefulSet, where it runs in one."""
    if target.control_plane is None or (pods := target.control_plane.in_pods) is None:
        return target
    from etcd_dr.config.connections import EtcdInPods  # noqa: PLC0415 - a command loads what it uses

    said = target.etcd.model_dump(exclude_unset=True) if target.etcd is not None else {}
    return target.replace(etcd=EtcdInPods(**said, pods=pods))


def _timeout(text: str) -> timedelta:
    """Return how long one question or connection may take. Raises ValueError."""
    length = parse_duration(text)
    if not timedelta(0) < length <= _LONGEST_TIMEOUT:
        raise ValueError(f"invalid timeout {text[:40]!r}; use a value such as 500ms, 5s or 1m30s")
    return length


def _truth(text: object) -> bool:
    """Read what Go's strconv.ParseBool does. Raises ValueError."""
    if str(text).lower() not in _TRUTH:
        raise ValueError(f"invalid boolean {str(text)[:40]!r}; use true or false")
    return _TRUTH[str(text).lower()]


_PARSERS: Mapping[str, Callable[[Any], object]] = {
    "insecure_skip_tls_verify": lambda text: _truth(text) or None,
    "insecure_discovery": _truth,
    "dial_timeout": _timeout,
    "command_timeout": _timeout,
}


def _flags(said: Said) -> Layer:
    """Return the layer of the command line. Raises UsageError."""
    layer = {name: said[name] for name in ("password_file",) if name in said}
    for name in (*DISCOVERY_FIELDS, *ETCDCTL_FIELDS):
        if name in said:
            layer[name] = _parsed(name, said[name], UsageError, f"--{name.replace('_', '-')}")
    if "user" in said:
        layer["username"], separator, _ = said["user"].partition(":")
        if separator:
            raise UsageError(
                "a password on the command line is visible to every user of this machine",
                subject="--user",
                next_step="Use --user NAME with --password-file FILE, or set ETCDCTL_USER=name:password.",
            )
    return layer


def _variables(environment: Mapping[str, str]) -> Layer:
    """Return the layer of etcdctl's variables. Raises ConfigError, also where they contradict one another."""
    whole = environment.get("ETCDCTL_USER", "").strip("\r\n")
    if whole[:1] in ("'", '"') and whole[:1] == whole[-1:]:  # of a file of variables that no shell has read
        whole = whole[1:-1]
    user, separator, password = whole.partition(":")
    separate = environment.get("ETCDCTL_PASSWORD")
    if separate is not None and separator:
        raise ConfigError(
            "a password is set in both ETCDCTL_USER and ETCDCTL_PASSWORD",
            subject="ETCDCTL_PASSWORD",
            next_step="Either set ETCDCTL_USER=name:password, or set ETCDCTL_USER=name and ETCDCTL_PASSWORD.",
        )
    layer = {name: _variable(name, environment) for name in (*ETCDCTL_FIELDS, *DISCOVERY_FIELDS)}
    layer["username"] = user or None
    layer["password"] = password if separator else separate and separate.strip("\r\n")
    return {name: value for name, value in layer.items() if value is not None}


def _variable(name: str, environment: Mapping[str, str]) -> Any:
    """Return what etcdctl's variable for an option says; None: nothing. Raises ConfigError."""
    variable = f"ETCDCTL_{name.upper()}"
    text = environment.get(variable, "").strip(STRAY)
    return _parsed(name, text, ConfigError, variable) if text else None


def _parsed(name: str, text: Any, blame: type[ConfigError | UsageError], said_by: str) -> Any:
    try:
        return _PARSERS.get(name, str)(text)
    except ValueError as error:
        raise blame(str(error), subject=said_by) from error


def _from_etcdctl(target: Target, flags: Layer, environment: Mapping[str, str]) -> Target:
    """Return the target as flags and etcdctl's variables describe it; a flag replaces its variable, as with etcdctl."""
    variables = _variables(environment)
    said = {**variables, **flags}
    user = variables.get("username")
    if "password_file" in flags or (user and said["username"] != user) or (flags and not said.get("username")):
        said.pop("password", None)  # it belongs to the user it came with; as etcdctl: no user, no login
    blame: ConfigError | UsageError = ConfigError("", subject="ETCDCTL_…")
    if flags:
        blame = UsageError("", subject=f"the command line{' with ETCDCTL_…' if variables else ''}")
    notes = []
    taken = [name for name in (*ETCDCTL_FIELDS, "username") if name in variables and name not in flags]
    if flags.get("endpoints") and variables.get("endpoints", flags["endpoints"]) != flags["endpoints"] and taken:
        notes.append(
            f"--endpoints overrides ETCDCTL_ENDPOINTS, but these environment variables still apply: {_names(taken)}"
        )
    if unknown := [name for name in sorted(environment) if _UNKNOWN.fullmatch(name)]:
        notes.append(
            "ignoring "
            f"{for_count(len(unknown), 'an unsupported environment variable', 'unsupported environment variables')}: "
            f"{', '.join(unknown)}"
        )
    return _with_etcd(target, said, blame).replace(etcd_notes=tuple(notes), discovery=_discovery(said, flags))


def _beside_etcdctl(target: Target, flags: Layer, environment: Mapping[str, str], *, by_command_line: bool) -> Target:
    """Return the target with the flags over the file, and notes on what does not count or may be another cluster's."""
    before = target.etcd
    target = _with_etcd(target, flags, UsageError("", subject="the command line"))
    etcd = target.etcd
    notes = []
    user = environment.get("ETCDCTL_USER", "").partition(":")[0]
    ignored = [name for name in ETCDCTL_FIELDS if not _counts_anyway(name, environment, etcd)]
    if user and (etcd is None or user != etcd.username):
        ignored.append("username")
    if not flags.get("discovery_srv") and environment.get("ETCDCTL_DISCOVERY_SRV"):
        ignored.append("discovery_srv")
    if ignored:
        by = "the command line" if by_command_line else "the configuration"
        where = "through Talos"
        if etcd is not None:
            where = f"at {', '.join(etcd.endpoints)}" if etcd.endpoints else "through the StatefulSet"
        notes.append(f"connecting to the cluster {where}; ignoring {_names(ignored)} because {by} takes precedence")
    if before is not None and before.endpoints and etcd is not None and not set(before.endpoints) & set(etcd.endpoints):
        kept = [name for name in ("cacert", "cert", "key", "username") if getattr(before, name) is not None]
        if kept := [name for name in kept if name not in flags]:
            notes.append(
                "--endpoints overrides all configured endpoints, but these settings from the configuration still "
                f"apply: {', '.join(kept)}"
            )
    return target.replace(etcd_notes=tuple(notes), discovery=_discovery(flags, flags))


def _counts_anyway(name: str, environment: Mapping[str, str], etcd: EtcdSection | None) -> bool:
    """Tell whether etcdctl's variable for an option says nothing, or what counts anyway."""
    try:
        said = _variable(name, environment)
    except ConfigError:
        return False  # it is not used, so it is no mistake
    if not said or etcd is None:
        return not said
    if name != "endpoints":
        return str(said) == str(getattr(etcd, "request_timeout" if name == "command_timeout" else name))
    places = {part.strip().rpartition("://")[2].rstrip("/") for part in said.split(",") if part.strip()}
    return places <= {endpoint.rpartition("://")[2].rstrip("/") for endpoint in etcd.endpoints}


def _names(names: Iterable[str]) -> str:
    """Return what etcdctl's variables for these are called, for a person."""
    return ", ".join("ETCDCTL_USER" if name == "username" else f"ETCDCTL_{name.upper()}" for name in names)


def _discovery(said: Layer, flags: Layer) -> Discovery | None:
    """Return where DNS is to be asked for the members; None: it is not, or they are named."""
    if "endpoints" in flags or not said.get("discovery_srv"):
        return None
    takes_plain = said.get("insecure_discovery") is not False
    return Discovery(said["discovery_srv"], said.get("discovery_srv_name", ""), takes_plain)


def _with_etcd(target: Target, said: Layer, blame: ConfigError | UsageError) -> Target:
    """Return the target with a layer over its etcd; endpoints must be known from somewhere for the rest to count."""
    if not said:
        return target
    from etcd_dr.config.connections import EtcdSection  # noqa: PLC0415 - a command loads what it uses

    if "command_timeout" in said or "dial_timeout" in said:
        target = target.replace(health=_patient(target.health, "timeout", said))
    after = target.etcd.model_dump(exclude_unset=True) if target.etcd is not None else {}
    after |= {name: said[name] for name in _SECTION_KEYS if name in said}
    if "endpoints" in said:
        shows_tls = any(after.get(name) for name in ("cacert", "cert", "insecure_skip_tls_verify"))
        parts = filter(None, (part.strip(STRAY) for part in said["endpoints"].split(",")))
        named = [text if "://" in text else f"{'https' if shows_tls else 'http'}://{text}" for text in parts]
        after["endpoints"] = tuple(dict.fromkeys(named))
    if "endpoints" not in after and target.etcd is None:
        return target
    if "password" in said and "username" not in after:
        raise type(blame)("a password is specified without a user name", subject=blame.subject)
    next_step = "For the valid combinations of options, see `etcd-dr docs cli`."
    if "password_file" in after and "username" not in after:
        next_step = (
            "--password-file is for etcd authentication and requires --user NAME. To decrypt snapshots, specify an "
            "age identity with --identity FILE."
        )
    etcd = _patient(_section(EtcdSection, after, blame, next_step), "request_timeout", said)
    return _in_pods(target.replace(etcd=etcd, password=said.get("password", target.password)))


def _with_talos(target: Target, said: Mapping[str, object], flags: Layer) -> Target:
    """Return the target with what was said about Talos, and for how long a question may take. Raises UsageError."""
    from etcd_dr.config.connections import TalosSection  # noqa: PLC0415 - a command loads what it uses

    talos = target.talos
    if talos is None or said:
        before = talos.model_dump(exclude_unset=True) if talos is not None else {}
        talos = _section(TalosSection, {**before, **said}, UsageError("", subject="the command line"))
    return target.replace(talos=_patient(talos, "request_timeout", flags))


def _section(
    kind: type[_Section], keys: Mapping[str, object], blame: ConfigError | UsageError, next_step: str = ""
) -> _Section:
    try:
        return kind.model_validate(keys)
    except ValidationError as error:
        told = "; ".join(complaints(error))
        raise type(blame)(f"invalid settings: {told}", subject=blame.subject, next_step=next_step) from error


def _patient(section: _Section, key: str, said: Layer) -> _Section:
    """Return a section whose deadline for small questions, `key`, is what was said.

    A question may have to connect first, so it waits no shorter than that may take.
    """
    if "command_timeout" not in said and "dial_timeout" not in said:
        return section
    usual = said.get("command_timeout", getattr(section, key))
    return section.model_copy(update={key: max(usual, said.get("dial_timeout", timedelta(0)))})


def _trust_notes(target: Target, flags: Layer) -> Iterator[str]:
    """Say where nobody checks who answers, and where that was asked for in vain."""
    if target.etcd is not None and target.etcd.trusts_anyone:
        if target.etcd.username is None:
            yield "TLS certificate verification is disabled, so any server can impersonate a member"
        else:
            yield (
                "TLS certificate verification is disabled, so any server can impersonate a member and receive the "
                "password"
            )
    elif "insecure_skip_tls_verify" in flags and target.talos is not None:
        yield (
            "ignoring --insecure-skip-tls-verify because connections through Talos always verify the node certificates"
        )


def _with_store(target: Target, config: Config | None, said: Said, environment: Mapping[str, str]) -> Target:
    """Return the target with the store that a flag or a variable names."""
    variable = environment.get(STORE_VARIABLE, "")
    text = said.get("store")
    said_by = "--store"
    if text is None:
        if not variable.strip(STRAY):
            return target
        text = variable
        said_by = STORE_VARIABLE
    try:
        found = read_store(text, known=config.stores if config is not None else ())
    except ValueError as error:
        kind = UsageError if said_by == "--store" else ConfigError
        raise kind(str(error), subject=said_by) from error
    doubt = StoreMisconfigured(found.doubt, subject=f"{said_by} {text}", next_step=found.next_step)
    return target.replace(
        store=found.section,
        store_doubt=doubt if found.doubt else None,
        folder_of=found.folder_of,
        notes=(*target.notes, *([f"{said_by}: {found.note}"] if found.note else [])),
    )


def _with_credentials_check(target: Target, config: Config | None, environment: Mapping[str, str]) -> Target:
    """Return the target with an error for its store if the credentials exist only in the chart's Secret."""
    from etcd_dr.config.helm_values import has_aws_credentials  # noqa: PLC0415 - a command loads what it uses

    secrets = target.chart_secrets
    store = target.store
    if config is None or secrets is None or not secrets.store_secret or store not in config.stores:
        return target
    if store.s3 is None or store.s3.credential_paths or store.s3.profile or has_aws_credentials(environment):
        return target
    return target.replace(store_doubt=secrets.missing_store_credentials())


def _with_ssh(target: Target, said: Said) -> Target:
    """Return the target with the --ssh-* flags, which override the configured nodes. Raises UsageError."""
    if not said.keys() & {"ssh_node", "ssh_user", "ssh_option"}:
        return target
    from etcd_dr.config.connections import SshSection  # noqa: PLC0415 - a command loads what it uses

    plane = target.control_plane
    if target.talos is not None or (plane is not None and plane.platform in ("local", "pods")):
        raise UsageError(
            f"the platform {target.runs_on} does not use ssh",
            next_step="Remove --ssh-node, --ssh-user and --ssh-option.",
        )
    settings = plane.ssh.model_dump(exclude_unset=True) if plane is not None else {}
    if "ssh_user" in said:
        settings["user"] = said["ssh_user"]
    # ssh uses the first value of an option, so the flags come first.
    settings["options"] = (*said.get("ssh_option", ()), *settings.get("options", ()))
    ssh = _section(SshSection, settings, UsageError("", subject="--ssh-user"))
    nodes = _parse_ssh_nodes(said.get("ssh_node", ()))
    if plane is None:
        return target.replace(ssh=ssh, ssh_nodes=nodes)
    named = tuple(node if node.name else _named_like(node, plane.nodes) for node in nodes)
    return target.replace(control_plane=plane.model_copy(update={"ssh": ssh, "nodes": named or plane.nodes}))


def _parse_ssh_nodes(values: Iterable[str]) -> tuple[NodeSection, ...]:
    """Return the nodes of --ssh-node [NAME=]ADDRESS. A name that is not specified is empty. Raises UsageError."""
    from etcd_dr.config.connections import NodeSection  # noqa: PLC0415 - a command loads what it uses

    nodes: list[NodeSection] = []
    for text in (part.strip(STRAY) for value in values for part in value.split(",") if part.strip(STRAY)):
        name, _, address = text.rpartition("=")
        try:
            node = NodeSection(name=name or "unnamed", address=address)
        except ValidationError as error:
            raise UsageError(
                "invalid node name or address",
                subject=f"--ssh-node {text[:80]}",
                next_step="Specify ADDRESS or NAME=ADDRESS, such as cp1=10.0.0.1. To use another port, add "
                "--ssh-option Port=2222.",
            ) from error
        if any(node.address == other.address or (name and name == other.name) for other in nodes):
            raise UsageError(
                "the node is specified more than once",
                subject=f"--ssh-node {text}",
                next_step="Specify each node once.",
            )
        nodes.append(node.model_copy(update={"name": name}))
    return tuple(nodes)


def _named_like(node: NodeSection, configured: Iterable[NodeSection]) -> NodeSection:
    """Return the configured node with this address or name, or else the node named after its address."""
    from etcd_dr.domain.nodes.discovery import node_name  # noqa: PLC0415 - a command loads what it uses

    default = node.model_copy(update={"name": node_name(node.address or "")})
    return next((other for other in configured if node.address in (other.address, other.name)), default)


def _with_keys(target: Target, said: Said) -> Target:
    """Return the target with the keys that the command line names: what opens and encrypts snapshots, and who signs them."""
    if said.keys() & {"recipient", "recipients_file", "identity", "no_encryption"}:
        target = target.replace(encryption=_encryption_with(target.encryption, said))
    if said.keys() & {"signer", "signing_key"}:
        from etcd_dr.config.model import TrustSection  # noqa: PLC0415 - a command loads what it uses

        target = target.replace(trust=(target.trust or TrustSection()).model_copy(update=_trust(said)))
    return target


def resolve_encryption(config: Config | None, said: Said) -> EncryptionSection:
    """Return the encryption settings alone, for what concerns no cluster, such as a file at hand."""
    from etcd_dr.config.model import EncryptionSection  # noqa: PLC0415 - a command loads what it uses

    _flags(said)  # a mistake is told, whatever the command needs
    return _encryption_with(config.encryption if config is not None else EncryptionSection(), said)


def _encryption_with(section: EncryptionSection, said: Said) -> EncryptionSection:
    """Return the settings with the command line's keys: recipients replace the file's, identities are added to them.

    Beside an identity that is said, those of the file that are not on this machine are left out: the key is elsewhere.
    """
    recipients = tuple(said.get("recipient", ()))
    files = tuple(said.get("recipients_file", ()))
    if "no_encryption" in said and (recipients or files):
        raise UsageError(
            "this option cannot be combined with --recipient or --recipients-file",
            subject="--no-encryption",
            next_step="Remove either --no-encryption or the recipient options.",
        )
    identities = tuple(said.get("identity", ()))
    configured = [path for path in section.identity_files if not identities or path.exists()]
    changes: dict[str, object] = {"identity_files": (*configured, *identities)}
    if "no_encryption" in said:
        changes["enabled"] = False
    if recipients or files:
        changes |= {"enabled": True, "recipients": recipients, "recipients_files": files}
    return section.model_copy(update=changes)


def _trust(said: Said) -> dict[str, object]:
    """Return who vouches for snapshots by the command line: each key replaces what the file says of it."""
    changes: dict[str, object] = {}
    if (key := said.get("signing_key")) is not None:
        if not key.exists():  # what the file names may be on another machine
            raise UsageError(
                "the file does not exist",
                subject=f"--signing-key {key}",
                next_step=hint(
                    "Check the path, or create a signing key:",
                    ShellCommand("etcd-dr keygen --signing --to signing.key"),
                ),
            )
        changes["signing_key"] = key
    if signers := said.get("signer"):
        from etcd_dr.domain.signatures import Signer  # noqa: PLC0415 - a command loads what it uses

        files = [text for text in signers if os.path.exists(text)]  # noqa: PTH110 - a key is too long for Path.exists
        keys = [text for text in signers if text not in files]
        try:
            _ = [Signer.parse(text) for text in keys]
        except ValueError as error:  # the text is not repeated: it may be a secret
            raise UsageError(
                f"the value is neither an existing file nor a valid public key: {error}",
                subject="--signer",
                next_step="Specify a file or a public key, such as --signer signing.key.pub or --signer "
                "'ssh-ed25519 AAAA… operator@prod'.",
            ) from error
        changes |= {"signers": tuple(keys), "signers_files": tuple(map(Path, files))}
    return changes
