"""Where the API is, and who we are there, says a kubeconfig, or the service account of the pod.

- A kubeconfig counts as kubectl reads it. The library passes over `as:`, and goes on as nobody when a login plug-in fails;
  both are made good here.
- The token of a pod is read anew every minute, because it is replaced while we run.
- The client loads the kubeconfig again if its credentials expire or are rejected. The context and the server stay the
  same, even if the user has switched to another cluster in the meantime.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any, Self
from urllib.parse import quote

import yaml
from kubernetes.client import Configuration
from kubernetes.config import ConfigException, load_incluster_config, load_kube_config_from_dict
from kubernetes.config.kube_config import KubeConfigLoader, KubeConfigMerger

from etcd_dr.adapters.kubernetes.api import KubernetesApi
from etcd_dr.adapters.kubernetes.transport import Login, is_loopback_server
from etcd_dr.errors import (
    ApiDenied,
    ConfigError,
)
from etcd_dr.hints import ShellCommand, hint

_NAME_ANOTHER = hint(
    "Specify a kubeconfig that works with kubectl. Use --kubeconfig on the command line, or kubernetes.kubeconfig "
    "for the operator.",
    "In a pod, mount the service account token (automountServiceAccountToken: true).",
    "To run without the Kubernetes API, remove the `kubernetes` section from the configuration.",
)

_NAMESPACE_OF_POD = Path("/var/run/secrets/kubernetes.io/serviceaccount/namespace")
_PLUGIN_TEXT_LIMIT = 500


def open_api(
    *,
    kubeconfig: Path | None = None,
    context: str | None = None,
    namespace: str | None = None,
    impersonates: Impersonation | None = None,
) -> KubernetesApi:
    """Return a client from a kubeconfig file, or from the pod's service account when none is named.

    `kubeconfig` may be several files with colons, as KUBECONFIG has them. Nothing is sent yet. Raises ConfigError when
    neither says where the API is, and ApiDenied when the login plug-in of the file gives no credentials.
    """
    if kubeconfig is None:
        login = _load_service_account()
        of_pod = _NAMESPACE_OF_POD.read_text().strip() if _NAMESPACE_OF_POD.exists() else "default"
        log_in = partial(_reload, _load_service_account, login.configuration.host)
        return KubernetesApi(login, namespace=namespace or of_pod, log_in=log_in)
    with _understood(str(kubeconfig), _NAME_ANOTHER):
        said = _Said.read(str(kubeconfig), context)
    load = partial(_load_kubeconfig, str(kubeconfig), said)
    login = load()
    person = impersonates or said.impersonation
    return KubernetesApi(
        login,
        namespace=namespace or said.namespace,
        acts_as=tuple(person.headers()),
        cluster=said.cluster,
        log_in=partial(_reload, load, login.configuration.host),
    )


def _load_service_account() -> Login:
    configuration = Configuration()
    with _understood("the pod's service account", _NAME_ANOTHER):
        load_incluster_config(client_configuration=configuration)  # type: ignore[no-untyped-call]  # has no types
    return Login(configuration)


def _load_kubeconfig(files: str, selected: _Said) -> Login:
    """Read the files and run the credential plug-in, if there is one. Raises ConfigError and ApiDenied."""
    configuration = Configuration()
    complaints = _Complaints()
    with _understood(files, _NAME_ANOTHER), complaints:
        merged = KubeConfigMerger(files).config  # type: ignore[no-untyped-call]  # has no types
        if merged is None:
            raise ConfigException("no configuration found")
        loader = KubeConfigLoader(merged, selected.context, config_base_path=None)  # type: ignore[no-untyped-call]
        loader.load_and_set(configuration)  # type: ignore[no-untyped-call]  # has no types
        if getattr(loader, "proxy", None):
            configuration.no_proxy = ""  # in kubectl, NO_PROXY does not apply to proxy-url
        elif is_loopback_server(configuration.host):
            configuration.proxy = None
    _check_login(configuration, selected, complaints, subject=files)
    if not selected.plugin:
        return Login(configuration)
    # The library renews only tokens, and it runs the plug-in for every request in the last five minutes of a token.
    configuration.refresh_api_key_hook = None
    return Login(configuration, expires_at=getattr(loader, "expiry", None))


def _reload(load: Callable[[], Login], server: str) -> Login | None:
    """Return new credentials, or None if their source is now unreadable or points to a different server."""
    try:
        login = load()
    except ConfigError:
        return None
    return login if login.configuration.host == server else None


@dataclass(frozen=True, slots=True)
class Impersonation:
    """For whom requests are made, as kubectl's --as and --as-group; an empty `user`: for oneself."""

    user: str = ""
    groups: tuple[str, ...] = ()
    uid: str = ""
    extra: Mapping[str, Sequence[str]] = field(default_factory=dict)

    def headers(self) -> Iterator[tuple[str, str]]:
        if self.user:
            yield "Impersonate-User", self.user
        yield from (("Impersonate-Group", group) for group in self.groups)
        if self.uid:
            yield "Impersonate-Uid", self.uid
        for name, values in self.extra.items():
            yield from ((f"Impersonate-Extra-{quote(name, safe='')}", value) for value in values)


@dataclass(frozen=True, slots=True)
class _Said:
    """What a kubeconfig says beside what the library takes from it."""

    context: str | None
    cluster: str
    namespace: str
    impersonation: Impersonation
    plugin: str

    @classmethod
    def read(cls, files: str, context: str | None) -> _Said:
        # Of several files the first one counts that has a name. For the current context the library takes the last one.
        paths = [Path(file).expanduser() for file in files.split(os.pathsep) if file]
        configs = [yaml.safe_load(path.read_bytes()) or {} for path in paths if path.exists()]
        context = context or next((name for each in configs if (name := each.get("current-context"))), None)
        chosen = _named(configs, "contexts", context).get("context") or {}
        user = _named(configs, "users", chosen.get("user")).get("user") or {}
        acts_as = Impersonation(
            str(user.get("as") or ""),
            tuple(user.get("as-groups") or ()),
            str(user.get("as-uid") or ""),
            user.get("as-user-extra") or {},
        )
        plugin = str((user.get("exec") or {}).get("command") or "")
        return cls(
            context, str(chosen.get("cluster") or ""), str(chosen.get("namespace") or "default"), acts_as, plugin
        )


def _named(configs: Sequence[Mapping[str, Any]], section: str, name: object) -> Mapping[str, Any]:
    return next((each for config in configs for each in config.get(section) or () if each.get("name") == name), {})


class _Complaints(logging.Handler):
    """What the library only logs while it reads a kubeconfig: without this, a failed login goes on as nobody."""

    def __init__(self) -> None:
        super().__init__(logging.ERROR)
        self.told: list[str] = []

    def emit(self, record: logging.LogRecord) -> None:
        self.told.append(record.getMessage())

    def __enter__(self) -> Self:
        logging.getLogger().addHandler(self)
        return self

    def __exit__(self, *_: object) -> None:
        logging.getLogger().removeHandler(self)


def _check_login(configuration: Configuration, said: _Said, complaints: _Complaints, *, subject: str) -> None:
    # Releases of the library call the key `authorization` or `BearerToken`.
    if said.plugin and not any(configuration.api_key.values()) and not configuration.cert_file:
        # At a terminal the plug-in has told people itself, and the library trips over that.
        told = [each for each in complaints.told if "NoneType" not in each]
        why = f": {'; '.join(told)}" if told else ""
        raise ApiDenied(
            f"the credential plugin {said.plugin} returned no credentials{why}"[:_PLUGIN_TEXT_LIMIT],
            subject=subject,
            next_step=hint("Log in to the cluster, then check your credentials:", ShellCommand("kubectl auth whoami")),
        )


def open_server(url: str, kubeconfig: bytes) -> KubernetesApi:
    """Return a client for the server at `url`, with the rights and the authority of a kubeconfig that leads elsewhere.

    Nothing is sent yet. Raises ConfigError for what is no kubeconfig.
    """
    configuration = Configuration()
    with _understood(
        f"the kubeconfig for {url}",
        "Compare /etc/kubernetes/admin.conf with the same file on another control-plane node.",
    ):
        load_kube_config_from_dict(  # type: ignore[no-untyped-call]  # has no types
            yaml.safe_load(kubeconfig), client_configuration=configuration, persist_config=False
        )
    configuration.host = url
    return KubernetesApi(Login(configuration), namespace="kube-system")


@contextmanager
def _understood(subject: str, next_step: str) -> Iterator[None]:
    try:
        yield
    except (ConfigException, OSError, ValueError, TypeError, AttributeError, LookupError, yaml.YAMLError) as error:
        # The library takes a file for a kubeconfig until it trips over it; only its own texts are fit for people.
        why = str(error) if isinstance(error, ConfigException | OSError) else "invalid kubeconfig"
        raise ConfigError(
            f"cannot load the Kubernetes client configuration: {why}", subject=subject, next_step=next_step
        ) from error
