"""Decides whether a command on a control-plane node uses the settings of the installed release.

- Without a store, only the commands that inspect or add backups use the release.
- If the user specifies the release's store and this machine has no credentials for it, other commands use it too. The
  commands in hints specify the store, so they work with the API, and without it once the credentials are exported.
- A recovery never uses the release, and neither does its dry run. It stops the API server and can revert the release,
  so it could not be resumed with the same settings.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any

from etcd_dr.cli.command_table import COMMANDS, Uses
from etcd_dr.cli.global_options import GlobalOptions
from etcd_dr.errors import ConfigError

if TYPE_CHECKING:
    from etcd_dr.config.model import Config
    from etcd_dr.config.stores.section import StoreSection
    from etcd_dr.config.target import Target
    from etcd_dr.wiring.release_settings import ReleaseSettings

_COMMANDS_WITHOUT_A_STORE = frozenset(
    {
        *("status", "status health", "status readiness", "status objectives", "doctor", "config show"),
        *("snapshot list", "snapshot show", "snapshot verify", "snapshot download", "snapshot save", "snapshot pin"),
        *("drill list", "drill run"),
    }
)
_OPTIONS_FOR_ANOTHER_CLUSTER = frozenset(
    {"endpoints", "discovery_srv", "ssh_node", "statefulset", "talosconfig", "talos_context", "talos_nodes"}
)
_VARIABLES_FOR_ANOTHER_CLUSTER = ("ETCD_DR_STATEFULSET", "TALOSCONFIG", "ETCDCTL_ENDPOINTS", "ETCDCTL_DISCOVERY_SRV")
_SETTINGS_WITHOUT_THE_POD = ("ca_file", "sse_customer_key_file")


@dataclass(frozen=True, slots=True)
class InstalledRelease:
    """The settings that a command takes from a release."""

    settings: ReleaseSettings
    config: Config
    """The release's settings, with the user's settings on top."""
    selected_store: str | None
    """The name of the store that the user has specified by its URL."""

    @property
    def store_url(self) -> str:
        from etcd_dr.config.portable_url import placeholder_for, portable_url

        store = self.config.store(self.selected_store or self.settings.cluster.store)
        has_key_file = store.s3 is not None and store.s3.sse == "customer"
        return portable_url(store, placeholder_for, without=(*_SETTINGS_WITHOUT_THE_POD, "sse" if has_key_file else ""))

    @property
    def note(self) -> str:
        settings = self.settings
        omitted = f", without the copies in {', '.join(settings.omitted_copies)}" if settings.omitted_copies else ""
        return (
            f"using the settings of the release {settings.release}: cluster {settings.cluster.name}, store "
            f"{self.store_url}{omitted}"
        )

    def hint_options(self, specified: Mapping[str, Any]) -> dict[str, Any]:
        """Return the options with which a suggested command also works while the API is down."""
        options: dict[str, Any] = {"cluster": self.settings.cluster.name, "store": self.store_url}
        encryption = self.config.encryption
        if specified.keys().isdisjoint({"recipient", "recipients_file", "no_encryption"}):
            if not encryption.enabled:
                options["no_encryption"] = True
            elif not encryption.recipients_files:
                options["recipient"] = list(encryption.recipients)
        if self.config.trust is not None and not self.config.trust.signers_files:
            options["signer"] = list(self.config.trust.signers)
        return {**options, **specified}

    def complete_target(self, target: Target, *, signers: list[str]) -> Target:
        """Add what is not part of a configuration. `signers` are the user's, which replace those of the release."""
        settings = self.settings
        target = target.replace(idle_deployment="" if settings.has_ready_pod else settings.release)
        trust = settings.config.trust
        if not signers or (trust is not None and set(signers) == set(trust.signers)):
            return target.replace(default_signing_key=settings.default_signing_key)
        if trust is not None and target.trust is not None and target.trust.signing_key == trust.signing_key:
            # A machine always trusts its own signing key.
            return target.replace(trust=target.trust.model_copy(update={"signing_key": None}))
        return target


def is_node_kubeconfig(path: Path) -> bool:
    """Return whether the file is readable and belongs to a control-plane node, unlike a copy on a workstation."""
    return os.access(path, os.R_OK) and os.path.isdir(path.with_name("manifests"))  # noqa: PTH112


def find_installed_release(
    kubeconfig: Path, command: str, options: GlobalOptions, environment: Mapping[str, str], overrides: Config | None
) -> InstalledRelease | None:
    """Return the release that applies to the command, if any. `overrides` has the settings from variables.

    Raises ConfigError if the command has no store because a release could not be read or chosen.
    """
    if _selects_another_cluster(options, environment) or (overrides and (overrides.clusters or overrides.stores)):
        return None
    store = None
    if location := options.store or environment.get("ETCD_DR_STORE", "").strip():
        store = _bucket_without_credentials(location, environment) if _accepts_credentials(command) else None
        if store is None:
            return None
    elif command not in _COMMANDS_WITHOUT_A_STORE:
        return None

    from etcd_dr.wiring.release_search import find_release  # The kubernetes library takes a second to load.

    cluster = options.cluster or environment.get("ETCD_DR_CLUSTER", "").strip() or None
    try:
        settings = find_release(kubeconfig, cluster=cluster, store=store)
    except ConfigError:
        if store is None:
            raise
        return None  # The store may accept this machine's own identity.
    return _with_user_settings(settings, store, overrides) if settings is not None else None


def _selects_another_cluster(options: GlobalOptions, environment: Mapping[str, str]) -> bool:
    has_variable = any(environment.get(name) for name in _VARIABLES_FOR_ANOTHER_CLUSTER)
    return has_variable or not _OPTIONS_FOR_ANOTHER_CLUSTER.isdisjoint(options.specified())


def _accepts_credentials(command: str) -> bool:
    is_recovery = command == "restore" or command.startswith("recover ")
    return not is_recovery and command in COMMANDS and Uses.STORE in COMMANDS[command].uses


def _bucket_without_credentials(location: str, environment: Mapping[str, str]) -> StoreSection | None:
    from etcd_dr.config.chart_credentials import has_credentials
    from etcd_dr.config.stores.argument import parse_store_url

    try:
        store = parse_store_url(location)
    except ValueError:
        return None  # The command reports the error.
    return store if store.directory is None and not has_credentials(store, environment) else None


def _with_user_settings(
    settings: ReleaseSettings, store: StoreSection | None, overrides: Config | None
) -> InstalledRelease | None:
    from etcd_dr.wiring.release_search import is_same_bucket

    config = settings.config
    if overrides is not None:
        config = config.model_copy(
            update={name: _merge(config, overrides, name) for name in overrides.model_fields_set}
        )
    if store is None:
        return InstalledRelease(settings, config, None)
    selected = next((section for section in config.stores if is_same_bucket(section, store)), None)
    if selected is None:
        return None
    merged = selected.model_copy(update={store.kind: _merge(selected, store, store.kind)})
    stores = tuple(merged if section is selected else section for section in config.stores)
    return InstalledRelease(settings, config.model_copy(update={"stores": stores}), selected.name)


def _merge(base: object, specified: object, name: str) -> object:
    """Return the setting or section `name` of `base`, with the values that `specified` sets."""
    from pydantic import BaseModel

    lower = getattr(base, name)
    upper = getattr(specified, name)
    if isinstance(lower, BaseModel) and isinstance(upper, BaseModel):
        return lower.model_copy(update={key: getattr(upper, key) for key in upper.model_fields_set})
    return upper
