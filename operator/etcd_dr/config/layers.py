"""Merges flags, environment variables and the configuration file into a `Target`.

The sources, from highest to lowest precedence, are:

1. Command-line flags.
2. `ETCD_DR_STORE` and `ETCD_DR_CLUSTER`.
3. The configuration file with its `ETCD_DR_*` overrides.
4. etcdctl's environment variables. They apply only if no connection is configured, because a leftover
   `ETCDCTL_ENDPOINTS` must never replace the endpoints of a configured cluster. As in etcdctl, each flag overrides only
   the corresponding variable.

If the user specifies a StatefulSet, the clusters in the configuration file are normally ignored, because the file may
describe the Kubernetes cluster that hosts the StatefulSet. A configured cluster is still used in two cases: it refers
to the same StatefulSet, or the user selects it with `--cluster` and it has no configured nodes. etcdctl's variables
never apply to a StatefulSet.

The resulting `Target` includes notes for the user about settings that were ignored or that may belong to another
cluster.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import fields, replace
from datetime import timedelta
from pathlib import Path
from typing import Any, TypeVar

from pydantic import BaseModel, ValidationError

from etcd_dr.config.chart_credentials import missing_credentials_error
from etcd_dr.config.cluster import ClusterSection
from etcd_dr.config.connections import (
    ControlPlaneSection,
    EtcdInPods,
    EtcdSection,
    NodeSection,
    PodsSection,
    SshSection,
    TalosSection,
)
from etcd_dr.config.durations import parse_duration
from etcd_dr.config.fields import STRAY_CHARACTERS, format_field_errors
from etcd_dr.config.helm_values import ChartSecrets
from etcd_dr.config.model import Config, EncryptionSection, TrustSection
from etcd_dr.config.node_flags import parse_nodes
from etcd_dr.config.store_keys import default_signing_key
from etcd_dr.config.store_location import location_of
from etcd_dr.config.stores.argument import resolve_store
from etcd_dr.config.stores.section import COMMAND_LINE_STORE_NAME, StoreSection
from etcd_dr.config.target import ClusterStore, SrvDiscovery, Target
from etcd_dr.config.variables import FORMER_PODS_VARIABLES, PODS_VARIABLES, same_setting_error
from etcd_dr.domain.layout import is_cluster_name
from etcd_dr.domain.nodes.discovery import node_name
from etcd_dr.domain.signatures import Signer
from etcd_dr.domain.text import singular_or_plural
from etcd_dr.errors import ConfigError, StoreMisconfigured, UsageError
from etcd_dr.hints import ShellCommand, hint

STORE_VARIABLE = "ETCD_DR_STORE"
CLUSTER_VARIABLE = "ETCD_DR_CLUSTER"
TALOS_VARIABLE = "TALOSCONFIG"
_MAX_TIMEOUT = timedelta(days=1)
_BOOLEANS = {"1": True, "t": True, "true": True, "0": False, "f": False, "false": False}

_Section = TypeVar("_Section", bound=BaseModel)
SpecifiedOptions = Mapping[str, Any]
Layer = Mapping[str, Any]
"""The connection settings from one source, such as command-line flags or etcdctl's environment variables.

All sources use the same key for the same setting.
"""
ETCDCTL_FIELDS = ("endpoints", "cacert", "cert", "key", "insecure_skip_tls_verify", "dial_timeout", "command_timeout")
DISCOVERY_FIELDS = ("discovery_srv", "discovery_srv_name", "insecure_discovery")
_SECTION_KEYS = ("cacert", "cert", "key", "insecure_skip_tls_verify", "dial_timeout", "username", "password_file")
_UNSUPPORTED_VARIABLE = re.compile(
    "ETCDCTL_(?!(ENDPOINTS|CACERT|CERT|KEY|USER|PASSWORD|INSECURE_SKIP_TLS_VERIFY|DISCOVERY_SRV|DISCOVERY_SRV_NAME|"
    "INSECURE_DISCOVERY|API|DEBUG|HEX|WRITE_OUT|.*_TIMEOUT|KEEPALIVE_.*)$).+"
)
"""Matches unsupported etcdctl variables that could affect which cluster is contacted."""
_TALOS_OPTIONS = {"talosconfig": "config_file", "talos_context": "context", "talos_nodes": "nodes"}
_PODS_OPTIONS = {"statefulset": "statefulset", "pods_kubeconfig": "kubeconfig", "pods_context": "context"}


def resolve_target(config: Config | None, options: SpecifiedOptions, environment: Mapping[str, str]) -> Target:
    """Merge the configuration file, flags and environment into the settings of the selected cluster.

    Raises UsageError for invalid flags, and ConfigError for other invalid settings.
    """
    flags = _parse_flags(options)
    name = options.get("cluster") or environment.get(CLUSTER_VARIABLE, "").strip(STRAY_CHARACTERS) or None
    if name is not None and not is_cluster_name(name):
        raise UsageError(
            "a cluster name must consist of 1 to 63 lowercase letters, digits, '.', '_' or '-', and must start and "
            "end with a letter or digit",
            subject="--cluster" if options.get("cluster") else CLUSTER_VARIABLE,
        )

    talos = {key: options[option] for option, key in _TALOS_OPTIONS.items() if option in options}
    pods = {} if talos else _read_pods_variables(environment)
    pods |= {key: options[option] for option, key in _PODS_OPTIONS.items() if option in options}

    target = Target(name=name, is_configured=False)
    if config is not None:
        is_self_contained = bool("store" in options or "endpoints" in flags or flags.get("discovery_srv") or talos)
        if "statefulset" in pods:
            target = _select_cluster_by_statefulset(config, name, pods["statefulset"])
        else:
            target = _select_cluster(config, name, may_be_unknown=is_self_contained)
    if talos and (pods or target.platform == "pods"):
        raise UsageError(
            "--talosconfig, --talos-context and --talos-nodes apply only to Talos, but this etcd cluster runs in a "
            "StatefulSet",
            next_step="To specify a kubeconfig and its context, use --pods-kubeconfig FILE and --pods-context NAME.",
        )
    if pods:
        target = _with_pods(target, pods, options)

    if target.etcd is None and target.talos is None and not talos:
        target = _with_etcdctl_settings(target, flags, environment)
    else:
        by_command_line = bool(talos or flags.get("endpoints") or "statefulset" in pods)
        target = _with_flag_overrides(target, flags, environment, by_command_line=by_command_line)

    talosconfig = environment.get(TALOS_VARIABLE, "").strip(STRAY_CHARACTERS)
    if not (target.etcd or target.discovery or target.has_node_access or talos) and talosconfig:
        # Like etcdctl's variables, TALOSCONFIG applies only if neither members nor nodes are configured.
        talos = {"config_file": talosconfig}
    if talos or target.talos is not None:
        target = _with_talos(target, talos, flags)
    target = target.replace(machine_config_paths=tuple(options.get("machine_config", ())))
    target = target.replace(etcd_notes=(*target.etcd_notes, *_tls_warnings(target, flags)))

    target = _with_store(target, config, options, environment)
    if target.store is not None and target.store.note:
        target = target.replace(notes=(*target.notes, target.store.note))
    if target.chart_secrets is not None:
        target = _with_credentials_check(target, target.chart_secrets, environment)
    return _with_keys(_with_ssh(target, options), options)


def resolve_all(config: Config) -> tuple[Target, ...]:
    return tuple(_build_cluster_target(config, cluster) for cluster in config.clusters)


def _read_pods_variables(environment: Mapping[str, str]) -> dict[str, str]:
    values = {}
    for key, variable in (*PODS_VARIABLES.items(), *FORMER_PODS_VARIABLES.items()):
        if value := environment.get(variable, "").strip(STRAY_CHARACTERS):
            if key in values:
                raise same_setting_error(variable, PODS_VARIABLES[key])
            values[key] = value
    return values


def _select_cluster(config: Config, name: str | None, *, may_be_unknown: bool) -> Target:
    """Return the settings of the cluster called `name`, or of the only configured cluster if `name` is None.

    If the cluster is not in the configuration and `may_be_unknown` is true, the result contains only the global
    settings.
    """
    names = [cluster.name for cluster in config.clusters]
    if name is None and len(names) > 1:
        raise UsageError(
            f"the configuration has {len(names)} clusters: {', '.join(names)}",
            next_step=f"Select a cluster, for example with --cluster {names[0]}.",
        )
    for cluster in config.clusters:
        if name in (None, cluster.name):
            return _build_cluster_target(config, cluster)
    if names and not may_be_unknown:
        raise UsageError(
            f"no such cluster in the configuration (configured clusters: {', '.join(names)})",
            subject=f"cluster {name}",
            next_step=f"Select a configured cluster, for example with --cluster {names[0]}, or specify another file "
            "with --config.",
        )
    return _build_base_target(config, name=name, store=config.stores[0] if len(config.stores) == 1 else None)


def _select_cluster_by_statefulset(config: Config, name: str | None, statefulset: str) -> Target:
    matching_names = [
        cluster.name
        for cluster in config.clusters
        if cluster.pods is not None and cluster.pods.statefulset == statefulset
    ]
    if name is not None or matching_names:
        return _select_cluster(config, name or matching_names[0], may_be_unknown=True)
    names = ", ".join(cluster.name for cluster in config.clusters)
    notes = [
        (
            f"ignoring the configured clusters ({names}) because none of them uses the StatefulSet "
            f"{statefulset}. To select a configured cluster, add --cluster NAME."
        )
    ]
    target = _build_base_target(config, name=None, store=config.stores[0] if len(config.stores) == 1 else None)
    return target.replace(notes=tuple(notes) if names else ())


def _build_cluster_target(config: Config, cluster: ClusterSection) -> Target:
    target = _build_base_target(config, name=cluster.name, store=config.store_of(cluster)).replace(
        is_configured=True, **_shared_fields(cluster)
    )
    copies = (ClusterStore(config.store(copy.store), copy.retention or cluster.retention) for copy in cluster.copies)
    target = _attach_statefulset(target.replace(copies=tuple(copies)))
    if cluster.external_backups is None:
        return target
    drill = cluster.drill
    if cluster.external_backups.drill is not None:
        drill = drill.model_copy(update={"cron": cluster.external_backups.drill})
    return target.replace(watched_store=config.store(cluster.external_backups.store), drill=drill)


def _build_base_target(config: Config, *, name: str | None, store: StoreSection | None) -> Target:
    target = Target(name=name, store=store, upload_grace=config.operator.upload_grace, **_shared_fields(config))
    return target.replace(
        is_configured=False,
        chart_secrets=config.chart_secrets,
        default_signing_key=default_signing_key(config),
        signing_secret=config.signing_secret,
    )


def _shared_fields(section: Config | ClusterSection) -> dict[str, Any]:
    """Return the fields of a configuration section that also exist in `Target`, as a dictionary.

    To make a new configuration section available to commands, add a field with the same name to `Target`.
    """
    names = {field.name for field in fields(Target)} - {"name", "store", "copies"}
    return {name: getattr(section, name) for name in type(section).model_fields if name in names}


def _with_pods(target: Target, pods: Layer, options: SpecifiedOptions) -> Target:
    control_plane = target.control_plane
    flags = [f"--{option.replace('_', '-')}" for option in _PODS_OPTIONS if option in options]
    configured = control_plane.active_pods if control_plane is not None else None
    settings = {**(configured.model_dump(exclude_unset=True) if configured is not None else {}), **pods}
    if "statefulset" not in settings:
        if flags:
            raise UsageError(
                "this option applies only to etcd that runs in a StatefulSet",
                subject=flags[0],
                next_step="Add --statefulset NAMESPACE/NAME.",
            )
        return target

    error_type = UsageError if "statefulset" in options else ConfigError
    error_template = error_type(
        "", subject="--statefulset" if "statefulset" in options else PODS_VARIABLES["statefulset"]
    )
    if target.talos is not None or (
        control_plane is not None and (configured is None or configured.statefulset != settings["statefulset"])
    ):
        deployment = (
            f"the StatefulSet {configured.statefulset}" if configured is not None else f"the platform {target.platform}"
        )
        raise error_type(
            f"cannot use the StatefulSet {settings['statefulset']}: cluster {target.name} is already configured with "
            f"{deployment}",
            subject=error_template.subject,
            next_step=f"Specify either {error_template.subject} or the cluster name, not both.",
        )
    return _attach_statefulset(
        target.replace(
            control_plane=ControlPlaneSection(
                platform="pods", pods=_validate_section(PodsSection, settings, error_template)
            )
        )
    )


def _attach_statefulset(target: Target) -> Target:
    if target.control_plane is None or (pods := target.control_plane.active_pods) is None:
        return target
    settings = target.etcd.model_dump(exclude_unset=True) if target.etcd is not None else {}
    return target.replace(etcd=EtcdInPods(**settings, pods=pods))


def _parse_timeout(text: str) -> timedelta:
    timeout = parse_duration(text)
    if not timedelta(0) < timeout <= _MAX_TIMEOUT:
        raise ValueError(f"invalid timeout {text[:40]!r}; use a value such as 500ms, 5s or 1m30s")
    return timeout


def _parse_bool(text: object) -> bool:
    """Parse a boolean like Go's `strconv.ParseBool`, or raise ValueError."""
    if str(text).lower() not in _BOOLEANS:
        raise ValueError(f"invalid boolean {str(text)[:40]!r}; use true or false")
    return _BOOLEANS[str(text).lower()]


_PARSERS: Mapping[str, Callable[[Any], object]] = {
    "insecure_skip_tls_verify": lambda text: _parse_bool(text) or None,
    "insecure_discovery": _parse_bool,
    "dial_timeout": _parse_timeout,
    "command_timeout": _parse_timeout,
}


def _parse_flags(options: SpecifiedOptions) -> Layer:
    layer = {}
    if "password_file" in options:
        layer["password_file"] = options["password_file"]
    for name in (*DISCOVERY_FIELDS, *ETCDCTL_FIELDS):
        if name in options:
            layer[name] = _parse_setting(name, options[name], UsageError, f"--{name.replace('_', '-')}")
    if "user" in options:
        layer["username"], separator, _ = options["user"].partition(":")
        if separator:
            raise UsageError(
                "a password on the command line is visible to every user of this machine",
                subject="--user",
                next_step="Use --user NAME with --password-file FILE, or set ETCDCTL_USER=name:password.",
            )
    return layer


def _read_etcdctl_variables(environment: Mapping[str, str]) -> Layer:
    credentials = environment.get("ETCDCTL_USER", "").strip("\r\n")
    # Quotes remain if the variable comes from an environment file that was not read by a shell.
    if credentials[:1] in ("'", '"') and credentials[:1] == credentials[-1:]:
        credentials = credentials[1:-1]
    user, separator, password = credentials.partition(":")
    separate_password = environment.get("ETCDCTL_PASSWORD")
    if separate_password is not None and separator:
        raise ConfigError(
            "a password is set in both ETCDCTL_USER and ETCDCTL_PASSWORD",
            subject="ETCDCTL_PASSWORD",
            next_step="Either set ETCDCTL_USER=name:password, or set ETCDCTL_USER=name and ETCDCTL_PASSWORD.",
        )
    layer = {name: _read_etcdctl_variable(name, environment) for name in (*ETCDCTL_FIELDS, *DISCOVERY_FIELDS)}
    layer["username"] = user or None
    if separator:
        layer["password"] = password
    elif separate_password is not None:
        layer["password"] = separate_password.strip("\r\n")
    return {name: value for name, value in layer.items() if value is not None}


def _read_etcdctl_variable(name: str, environment: Mapping[str, str]) -> Any:
    variable = f"ETCDCTL_{name.upper()}"
    text = environment.get(variable, "").strip(STRAY_CHARACTERS)
    return _parse_setting(name, text, ConfigError, variable) if text else None


def _parse_setting(name: str, text: Any, error_type: type[ConfigError | UsageError], source: str) -> Any:
    try:
        return _PARSERS.get(name, str)(text)
    except ValueError as error:
        raise error_type(str(error), subject=source) from error


def _with_etcdctl_settings(target: Target, flags: Layer, environment: Mapping[str, str]) -> Target:
    variables = _read_etcdctl_variables(environment)
    settings = {**variables, **flags}
    user = variables.get("username")
    if "password_file" in flags or (user and settings["username"] != user) or (flags and not settings.get("username")):
        # A password is valid only for the user that it was set with. As in etcdctl, there is no login without a user.
        settings.pop("password", None)
    error_template: ConfigError | UsageError = ConfigError("", subject="ETCDCTL_…")
    if flags:
        error_template = UsageError("", subject=f"the command line{' with ETCDCTL_…' if variables else ''}")

    notes = []
    inherited = [name for name in (*ETCDCTL_FIELDS, "username") if name in variables and name not in flags]
    if flags.get("endpoints") and variables.get("endpoints", flags["endpoints"]) != flags["endpoints"] and inherited:
        notes.append(
            "--endpoints overrides ETCDCTL_ENDPOINTS, but these environment variables still apply: "
            f"{_format_variable_names(inherited)}"
        )
    if unknown := [name for name in sorted(environment) if _UNSUPPORTED_VARIABLE.fullmatch(name)]:
        notes.append(
            "ignoring "
            f"{singular_or_plural(len(unknown), 'an unsupported environment variable', 'unsupported environment variables')}: "
            f"{', '.join(unknown)}"
        )
    return _with_etcd(target, settings, error_template).replace(
        etcd_notes=tuple(notes), discovery=_resolve_discovery(settings, flags)
    )


def _with_flag_overrides(
    target: Target, flags: Layer, environment: Mapping[str, str], *, by_command_line: bool
) -> Target:
    """Override the configured connection settings with flags, ignoring etcdctl's environment variables."""
    configured = target.etcd
    target = _with_etcd(target, flags, UsageError("", subject="the command line"))
    etcd = target.etcd

    notes = []
    user = environment.get("ETCDCTL_USER", "").partition(":")[0]
    ignored = [name for name in ETCDCTL_FIELDS if not _is_unset_or_redundant(name, environment, etcd)]
    if user and (etcd is None or user != etcd.username):
        ignored.append("username")
    if not flags.get("discovery_srv") and environment.get("ETCDCTL_DISCOVERY_SRV"):
        ignored.append("discovery_srv")
    if ignored:
        source = "the command line" if by_command_line else "the configuration"
        route = "through Talos"
        if etcd is not None:
            discovery = "through this node's manifests" if etcd.kubeadm else "through the StatefulSet"
            route = f"at {', '.join(etcd.endpoints)}" if etcd.endpoints else discovery
        notes.append(
            f"connecting to the cluster {route}; ignoring {_format_variable_names(ignored)} because {source} takes "
            "precedence"
        )
    if (
        configured is not None
        and configured.endpoints
        and etcd is not None
        and not set(configured.endpoints) & set(etcd.endpoints)
    ):
        inherited = [name for name in ("cacert", "cert", "key", "username") if getattr(configured, name) is not None]
        if inherited := [name for name in inherited if name not in flags]:
            notes.append(
                "--endpoints overrides all configured endpoints, but these settings from the configuration still "
                f"apply: {', '.join(inherited)}"
            )
    return target.replace(etcd_notes=tuple(notes), discovery=_resolve_discovery(flags, flags))


def _is_unset_or_redundant(name: str, environment: Mapping[str, str], etcd: EtcdSection | None) -> bool:
    try:
        value = _read_etcdctl_variable(name, environment)
    except ConfigError:
        return False  # The variable is unused, so an invalid value is not an error.
    if not value or etcd is None:
        return not value
    if name != "endpoints":
        return str(value) == str(getattr(etcd, "request_timeout" if name == "command_timeout" else name))
    addresses = {part.strip().rpartition("://")[2].rstrip("/") for part in value.split(",") if part.strip()}
    return addresses <= {endpoint.rpartition("://")[2].rstrip("/") for endpoint in etcd.endpoints}


def _format_variable_names(names: Iterable[str]) -> str:
    return ", ".join("ETCDCTL_USER" if name == "username" else f"ETCDCTL_{name.upper()}" for name in names)


def _resolve_discovery(layer: Layer, flags: Layer) -> SrvDiscovery | None:
    if "endpoints" in flags or not layer.get("discovery_srv"):
        return None
    allows_insecure = layer.get("insecure_discovery") is not False
    return SrvDiscovery(layer["discovery_srv"], layer.get("discovery_srv_name", ""), allows_insecure)


def _with_etcd(target: Target, layer: Layer, error_template: ConfigError | UsageError) -> Target:
    if not layer:
        return target
    if "command_timeout" in layer or "dial_timeout" in layer:
        target = target.replace(health=_with_timeout(target.health, "timeout", layer))
    settings = target.etcd.model_dump(exclude_unset=True) if target.etcd is not None else {}
    settings |= {name: layer[name] for name in _SECTION_KEYS if name in layer}
    if "endpoints" in layer:
        uses_tls = any(settings.get(name) for name in ("cacert", "cert", "insecure_skip_tls_verify", "kubeadm"))
        scheme = "https" if uses_tls else "http"
        parts = filter(None, (part.strip(STRAY_CHARACTERS) for part in layer["endpoints"].split(",")))
        urls = [text if "://" in text else f"{scheme}://{text}" for text in parts]
        settings["endpoints"] = tuple(dict.fromkeys(urls))
    if "endpoints" not in settings and target.etcd is None:
        return target

    if "password" in layer and "username" not in settings:
        raise type(error_template)("a password is specified without a user name", subject=error_template.subject)
    next_step = "For the valid combinations of options, see `etcd-dr docs cli`."
    if "password_file" in settings and "username" not in settings:
        next_step = (
            "--password-file is for etcd authentication and requires --user NAME. To decrypt snapshots, specify an "
            "age identity with --identity FILE."
        )
    etcd = _with_timeout(_validate_section(EtcdSection, settings, error_template, next_step), "request_timeout", layer)
    return _attach_statefulset(target.replace(etcd=etcd, password=layer.get("password", target.password)))


def _with_talos(target: Target, overrides: Mapping[str, object], flags: Layer) -> Target:
    talos = target.talos
    if talos is None or overrides:
        configured = talos.model_dump(exclude_unset=True) if talos is not None else {}
        talos = _validate_section(TalosSection, {**configured, **overrides}, UsageError("", subject="the command line"))
    return target.replace(talos=_with_timeout(talos, "request_timeout", flags))


def _validate_section(
    section_type: type[_Section],
    settings: Mapping[str, object],
    error_template: ConfigError | UsageError,
    next_step: str = "",
) -> _Section:
    try:
        return section_type.model_validate(settings)
    except ValidationError as error:
        details = "; ".join(format_field_errors(error))
        raise type(error_template)(
            f"invalid settings: {details}", subject=error_template.subject, next_step=next_step
        ) from error


def _with_timeout(section: _Section, key: str, layer: Layer) -> _Section:
    """Apply the timeout overrides in `layer` to the section's `key` field, and return the result.

    The timeout is raised to at least the dial timeout, if set, because a request may have to open a connection first.
    """
    if "command_timeout" not in layer and "dial_timeout" not in layer:
        return section
    timeout = layer.get("command_timeout", getattr(section, key))
    return section.model_copy(update={key: max(timeout, layer.get("dial_timeout", timedelta(0)))})


def _tls_warnings(target: Target, flags: Layer) -> Iterator[str]:
    if target.etcd is not None and target.etcd.skips_tls_verification:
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


def _with_store(
    target: Target, config: Config | None, options: SpecifiedOptions, environment: Mapping[str, str]
) -> Target:
    variable = environment.get(STORE_VARIABLE, "")
    text = options.get("store")
    source = "--store"
    if text is None:
        if not variable.strip(STRAY_CHARACTERS):
            return target
        text = variable
        source = STORE_VARIABLE
    try:
        resolved = resolve_store(text, configured_stores=config.stores if config is not None else ())
    except ValueError as error:
        error_type = UsageError if source == "--store" else ConfigError
        raise error_type(str(error), subject=source) from error
    ambiguity_error = StoreMisconfigured(resolved.ambiguity, subject=f"{source} {text}", next_step=resolved.next_step)
    notes = [f"{source}: {resolved.note}"] if resolved.note else []
    if target.copies:
        if source == STORE_VARIABLE:
            names = ", ".join(store.name for store in target.stores)
            notes.append(f"{source} selects a single store. To use all stores ({names}), unset the variable.")
        target = _select_one_store(target, resolved.folder_of[0] if resolved.folder_of else resolved.section)
    return target.replace(
        store=resolved.section,
        store_doubt=ambiguity_error if resolved.ambiguity else None,
        folder_of=resolved.folder_of,
        notes=(*target.notes, *notes),
    )


def _select_one_store(target: Target, section: StoreSection) -> Target:
    """Restrict a cluster that has copies to one store, and apply that store's retention policy.

    The store is also recognized by its URL. Otherwise, pruning a copy would apply the main store's policy to it.
    """
    location = location_of(section)
    matches = [store for store in target.stores if location_of(store.section) == location]
    if not matches and section.name == COMMAND_LINE_STORE_NAME:
        matches = [store for store in target.stores if location_of(store.section).may_equal(location)]
    if not matches:
        return target.replace(copies=())
    selected, *others = matches
    if others:
        raise UsageError(
            f"the URL matches more than one of the cluster's stores: {', '.join(store.name for store in matches)}",
            subject=location.url,
            next_step=f"Specify the store by name, for example with --store {selected.name}.",
        )
    unselected = tuple(store for store in target.stores if store.name != selected.name)
    return target.replace(copies=(), unselected_stores=unselected, retention=selected.retention)


def _with_credentials_check(target: Target, secrets: ChartSecrets, environment: Mapping[str, str]) -> Target:
    """Mark each store whose credentials exist only in a Kubernetes Secret, so that opening it raises an error."""
    if target.store is None:
        return target

    def check(store: ClusterStore) -> ClusterStore:
        return replace(store, error=store.error or missing_credentials_error(store.section, secrets, environment))

    main, *copies = map(check, target.stores)
    return target.replace(
        store_doubt=main.error, copies=tuple(copies), unselected_stores=tuple(map(check, target.unselected_stores))
    )


def _with_ssh(target: Target, options: SpecifiedOptions) -> Target:
    if not options.keys() & {"ssh_node", "ssh_user", "ssh_option"}:
        return target
    control_plane = target.control_plane
    if target.talos is not None or (control_plane is not None and control_plane.platform in ("local", "pods")):
        raise UsageError(
            f"the platform {target.platform} does not use ssh",
            next_step="Remove --ssh-node, --ssh-user and --ssh-option.",
        )

    settings = control_plane.ssh.model_dump(exclude_unset=True) if control_plane is not None else {}
    if "ssh_user" in options:
        settings["user"] = options["ssh_user"]
    # ssh uses the first value of an option, so the flags come first.
    settings["options"] = (*options.get("ssh_option", ()), *settings.get("options", ()))
    ssh = _validate_section(SshSection, settings, UsageError("", subject="--ssh-user"))
    nodes = parse_nodes(options.get("ssh_node", ()), flag="--ssh-node")
    if control_plane is None:
        return target.replace(ssh=ssh, ssh_nodes=nodes)
    named = tuple(node if node.name else _resolve_unnamed_node(node, control_plane.nodes) for node in nodes)
    return target.replace(
        control_plane=control_plane.model_copy(update={"ssh": ssh, "nodes": named or control_plane.nodes})
    )


def _resolve_unnamed_node(node: NodeSection, configured: Iterable[NodeSection]) -> NodeSection:
    default = node.model_copy(update={"name": node_name(node.address or "")})
    return next((other for other in configured if node.address in (other.address, other.name)), default)


def _with_keys(target: Target, options: SpecifiedOptions) -> Target:
    if options.keys() & {"recipient", "recipients_file", "identity", "no_encryption"}:
        target = target.replace(encryption=_override_encryption(target.encryption, options))
    if options.keys() & {"signer", "signing_key"}:
        target = target.replace(trust=(target.trust or TrustSection()).model_copy(update=_trust_overrides(options)))
    return target


def resolve_encryption(config: Config | None, options: SpecifiedOptions) -> EncryptionSection:
    _parse_flags(options)  # Report invalid connection flags even though they are unused here.
    return _override_encryption(config.encryption if config is not None else EncryptionSection(), options)


def _override_encryption(section: EncryptionSection, options: SpecifiedOptions) -> EncryptionSection:
    """Return the encryption settings with the command-line options applied.

    Recipients (public keys) on the command line replace the configured recipients. Identities (private keys) on the
    command line are added to the configured identities. If the command line specifies an identity, configured identity
    files that do not exist on this machine are ignored.
    """
    recipients = tuple(options.get("recipient", ()))
    files = tuple(options.get("recipients_file", ()))
    if "no_encryption" in options and (recipients or files):
        raise UsageError(
            "this option cannot be combined with --recipient or --recipients-file",
            subject="--no-encryption",
            next_step="Remove either --no-encryption or the recipient options.",
        )
    identities = tuple(options.get("identity", ()))
    configured = [path for path in section.identity_files if not identities or path.exists()]
    changes: dict[str, object] = {"identity_files": (*configured, *identities)}
    if "no_encryption" in options:
        changes["enabled"] = False
    if recipients or files:
        changes |= {"enabled": True, "recipients": recipients, "recipients_files": files}
    return section.model_copy(update=changes)


def _trust_overrides(options: SpecifiedOptions) -> dict[str, object]:
    changes: dict[str, object] = {}
    if (key := options.get("signing_key")) is not None:
        if not key.exists():  # Only the flag is checked, because a configured key may be on another machine.
            raise UsageError(
                "the file does not exist",
                subject=f"--signing-key {key}",
                next_step=hint(
                    "Check the path, or create a signing key:",
                    ShellCommand("etcd-dr config keygen --signing --to signing.key"),
                ),
            )
        changes["signing_key"] = key
    if signers := options.get("signer"):
        # Path.exists raises an error for a string as long as a public key.
        files = [text for text in signers if os.path.exists(text)]  # noqa: PTH110
        keys = [text for text in signers if text not in files]
        try:
            for text in keys:
                Signer.parse(text)
        except ValueError as error:  # The message omits the value, which may be a secret.
            raise UsageError(
                f"the value is neither an existing file nor a valid public key: {error}",
                subject="--signer",
                next_step="Specify a file or a public key, such as --signer signing.key.pub or --signer "
                "'ssh-ed25519 AAAA… operator@prod'.",
            ) from error
        changes |= {"signers": tuple(keys), "signers_files": tuple(map(Path, files))}
    return changes
