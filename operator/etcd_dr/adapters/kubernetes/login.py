"""Creation of Kubernetes API clients from a kubeconfig or the pod's service account.

- A kubeconfig is interpreted as in kubectl. The kubernetes library ignores `as:` and continues anonymously if a
  credential plugin fails, so this module handles both cases itself.
- The service account token is reread every minute, because it is rotated while the process runs.
- The client reloads the kubeconfig if its credentials expire or are rejected. The context and the server stay the same,
  even if the user has switched to another cluster in the meantime.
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
from etcd_dr.adapters.kubernetes.transport import KubernetesLogin, is_loopback_server
from etcd_dr.domain.yaml_loader import exceeded_limit, load_yaml
from etcd_dr.errors import (
    ApiDenied,
    ConfigError,
)
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.input_files import read_input_file
from etcd_dr.terminal import TRANSIENT_LINE

_KUBECONFIG_HINT = hint(
    "Specify a kubeconfig that works with kubectl. Use --kubeconfig on the command line, or kubernetes.kubeconfig "
    "for the operator.",
    "In a pod, mount the service account token (automountServiceAccountToken: true).",
    "To run without the Kubernetes API, remove the `kubernetes` section from the configuration.",
)

_POD_NAMESPACE_FILE = Path("/var/run/secrets/kubernetes.io/serviceaccount/namespace")
_MAX_PLUGIN_ERROR_LENGTH = 500


def open_api(
    *,
    kubeconfig: Path | None = None,
    context: str | None = None,
    namespace: str | None = None,
    impersonates: Impersonation | None = None,
) -> KubernetesApi:
    """Create a Kubernetes API client without contacting the server.

    `kubeconfig` can be a colon-separated list of files. If it is None, the pod's service account is used. Raises
    ConfigError or ApiDenied if the credentials cannot be loaded.
    """
    if kubeconfig is None:
        login = _load_service_account()
        pod_namespace = _POD_NAMESPACE_FILE.read_text().strip() if _POD_NAMESPACE_FILE.exists() else "default"
        log_in = partial(_reload, _load_service_account, login.configuration.host)
        return KubernetesApi(login, namespace=namespace or pod_namespace, log_in=log_in)
    with _translate_config_errors(str(kubeconfig), _KUBECONFIG_HINT):
        selected = _KubeconfigContext.read(str(kubeconfig), context)
    load = partial(_load_kubeconfig, str(kubeconfig), selected)
    login = load()
    impersonation = impersonates or selected.impersonation
    return KubernetesApi(
        login,
        namespace=namespace or selected.namespace,
        impersonation_headers=tuple(impersonation.headers()),
        cluster=selected.cluster,
        log_in=partial(_reload, load, login.configuration.host),
    )


def _load_service_account() -> KubernetesLogin:
    configuration = Configuration()
    with _translate_config_errors("the pod's service account", _KUBECONFIG_HINT):
        load_incluster_config(client_configuration=configuration)  # type: ignore[no-untyped-call]  # has no types
    return KubernetesLogin(configuration)


def _load_kubeconfig(files: str, selected: _KubeconfigContext) -> KubernetesLogin:
    configuration = Configuration()
    logged_errors = _ErrorLogCollector()
    with _translate_config_errors(files, _KUBECONFIG_HINT), logged_errors:
        _read_kubeconfigs(files)  # The library parses without limits, and the files can change before a reload.
        merged = KubeConfigMerger(files).config  # type: ignore[no-untyped-call]  # has no types
        if merged is None:
            raise ConfigException("no configuration found")
        loader = KubeConfigLoader(merged, selected.context, config_base_path=None)  # type: ignore[no-untyped-call]
        with TRANSIENT_LINE.hidden():  # A credential plug-in can prompt.
            loader.load_and_set(configuration)  # type: ignore[no-untyped-call]  # has no types
        if getattr(loader, "proxy", None):
            configuration.no_proxy = ""  # in kubectl, NO_PROXY does not apply to proxy-url
        elif is_loopback_server(configuration.host):
            configuration.proxy = None
    _check_login(configuration, selected, logged_errors, subject=files)
    if not selected.plugin:
        return KubernetesLogin(configuration)
    # The library renews only tokens, and it runs the plug-in for every request in the last five minutes of a token.
    configuration.refresh_api_key_hook = None
    return KubernetesLogin(configuration, expires_at=getattr(loader, "expiry", None))


def _reload(load: Callable[[], KubernetesLogin], server: str) -> KubernetesLogin | None:
    """Reload the credentials. Return None if they cannot be read or the server has changed."""
    try:
        login = load()
    except ConfigError:
        return None
    return login if login.configuration.host == server else None


@dataclass(frozen=True, slots=True)
class Impersonation:
    """The identity to impersonate, as with kubectl's --as and --as-group. The defaults disable impersonation."""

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
class _KubeconfigContext:
    """Kubeconfig context settings that the Kubernetes client library does not expose."""

    context: str | None
    cluster: str
    namespace: str
    impersonation: Impersonation
    plugin: str

    @classmethod
    def read(cls, files: str, context: str | None) -> _KubeconfigContext:
        # As in kubectl, the first file that defines an entry wins. The library would use the last current-context.
        configs = _read_kubeconfigs(files)
        context = context or next((name for config in configs if (name := config.get("current-context"))), None)
        context_entry = _find_entry(configs, "contexts", context).get("context") or {}
        user = _find_entry(configs, "users", context_entry.get("user")).get("user") or {}
        impersonation = Impersonation(
            str(user.get("as") or ""),
            tuple(user.get("as-groups") or ()),
            str(user.get("as-uid") or ""),
            user.get("as-user-extra") or {},
        )
        plugin = str((user.get("exec") or {}).get("command") or "")
        return cls(
            context,
            str(context_entry.get("cluster") or ""),
            str(context_entry.get("namespace") or "default"),
            impersonation,
            plugin,
        )


def _read_kubeconfigs(files: str) -> list[Any]:
    paths = [Path(file).expanduser() for file in files.split(os.pathsep) if file]
    return [load_yaml(read_input_file(path)) or {} for path in paths if path.exists()]


def _find_entry(configs: Sequence[Mapping[str, Any]], section: str, name: object) -> Mapping[str, Any]:
    return next((entry for config in configs for entry in config.get(section) or () if entry.get("name") == name), {})


class _ErrorLogCollector(logging.Handler):
    """Collects the errors that the kubernetes library logs instead of raising, such as credential plugin failures."""

    def __init__(self) -> None:
        super().__init__(logging.ERROR)
        self.messages: list[str] = []

    def emit(self, record: logging.LogRecord) -> None:
        self.messages.append(record.getMessage())

    def __enter__(self) -> Self:
        logging.getLogger().addHandler(self)
        return self

    def __exit__(self, *_: object) -> None:
        logging.getLogger().removeHandler(self)


def _check_login(
    configuration: Configuration, selected: _KubeconfigContext, logged_errors: _ErrorLogCollector, *, subject: str
) -> None:
    # Depending on the library version, the key is `authorization` or `BearerToken`.
    if selected.plugin and not any(configuration.api_key.values()) and not configuration.cert_file:
        # On a terminal, the plugin prints its own error, and the library then logs an unhelpful NoneType error.
        messages = [message for message in logged_errors.messages if "NoneType" not in message]
        detail = f": {'; '.join(messages)}" if messages else ""
        raise ApiDenied(
            f"the credential plugin {selected.plugin} returned no credentials{detail}"[:_MAX_PLUGIN_ERROR_LENGTH],
            subject=subject,
            next_step=hint("Log in to the cluster, then check your credentials:", ShellCommand("kubectl auth whoami")),
        )


def open_server(url: str, kubeconfig: bytes) -> KubernetesApi:
    """Create a client for the server at `url` with a kubeconfig's credentials and CA."""
    configuration = Configuration()
    with _translate_config_errors(
        f"the kubeconfig for {url}",
        "Compare /etc/kubernetes/admin.conf with the same file on another control-plane node.",
    ):
        load_kube_config_from_dict(  # type: ignore[no-untyped-call]  # has no types
            load_yaml(kubeconfig), client_configuration=configuration, persist_config=False
        )
    configuration.host = url
    return KubernetesApi(KubernetesLogin(configuration), namespace="kube-system")


@contextmanager
def _translate_config_errors(subject: str, next_step: str) -> Iterator[None]:
    try:
        yield
    except (ConfigException, OSError, ValueError, TypeError, AttributeError, LookupError, yaml.YAMLError) as error:
        # The library does not validate the file. Only ConfigException and OSError have messages that help the user.
        detail = str(error) if isinstance(error, ConfigException | OSError) else "invalid kubeconfig"
        raise ConfigError(
            f"cannot load the Kubernetes client configuration: {detail}{exceeded_limit(error)}",
            subject=subject,
            next_step=next_step,
        ) from error
