"""Decides whether a command on a control-plane node uses the settings of the installed release.

- Without a store, only recoveries and the commands that inspect or add backups use the release.
- If the user specifies the release's store and this machine has no credentials for it, other commands use it too. The
  commands in hints specify the store, so they work with the API, and without it once the credentials are exported.
- A recovery hardly waits for the API, and runs without the release if it cannot be read.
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
    def _store(self) -> StoreSection:
        return self.config.store(self.selected_store or self.settings.cluster.store)

    @property
    def settings_missing_from_url(self) -> tuple[str, ...]:
        """The store's settings that need a file which this machine has only in memory."""
        values = dict(self._store.settings)
        names = tuple(name for name in _SETTINGS_WITHOUT_THE_POD if values.get(name))
        return (*names, "sse") if values.get("sse") == "customer" else names

    @property
    def store_url(self) -> str:
        from etcd_dr.config.portable_url import placeholder_for, portable_url

        return portable_url(self._store, placeholder_for, without=self.settings_missing_from_url)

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
        """Add the settings that a configuration cannot contain. The user's `signers` replace the release's signers."""
        settings = self.settings
        target = target.replace(idle_deployment="" if settings.has_ready_pod else settings.release)
        trust = settings.config.trust
        if not signers or (trust is not None and set(signers) == set(trust.signers)):
            return target.replace(default_signing_key=settings.default_signing_key)
        if trust is not None and target.trust is not None and target.trust.signing_key == trust.signing_key:
            # A machine always trusts its own signing key.
            return target.replace(trust=target.trust.model_copy(update={"signing_key": None}))
        return target


def is_recovery_command(command: str) -> bool:
    return command == "restore" or command.startswith("recover ")


def is_node_kubeconfig(path: Path) -> bool:
    """Return whether the file is readable and belongs to a control-plane node, unlike a copy on a workstation."""
    return os.access(path, os.R_OK) and os.path.isdir(path.with_name("manifests"))  # noqa: PTH112


def specified_store(options: GlobalOptions, environment: Mapping[str, str]) -> str:
    return options.store or environment.get("ETCD_DR_STORE", "").strip()


def specified_cluster(options: GlobalOptions, environment: Mapping[str, str]) -> str | None:
    return options.cluster or environment.get("ETCD_DR_CLUSTER", "").strip() or None


def may_use_release(
    command: str, options: GlobalOptions, environment: Mapping[str, str], overrides: Config | None
) -> bool:
    """Return whether a command on a control-plane node looks for the release."""
    if _selects_another_cluster(options, environment) or (overrides and (overrides.clusters or overrides.stores)):
        return False
    if location := specified_store(options, environment):
        has_store = command in COMMANDS and Uses.STORE in COMMANDS[command].uses
        return has_store and _bucket_without_credentials(location, environment) is not None
    return command in _COMMANDS_WITHOUT_A_STORE or is_recovery_command(command)


def find_installed_release(
    kubeconfig: Path, command: str, options: GlobalOptions, environment: Mapping[str, str], overrides: Config | None
) -> InstalledRelease | None:
    """Return the release for a command that `may_use_release`, if any. `overrides` has the settings from variables.

    Raises ConfigError if the command has no store because a release could not be read or chosen.
    """
    from etcd_dr.wiring.release_search import find_release  # The kubernetes library takes a second to load.

    store = _bucket_without_credentials(specified_store(options, environment), environment)
    cluster = specified_cluster(options, environment)
    try:
        settings = find_release(kubeconfig, cluster=cluster, store=store, is_urgent=is_recovery_command(command))
    except ConfigError:
        if store is None:
            raise
        return None  # The store may accept this machine's own identity.
    return _with_user_settings(settings, store, overrides) if settings is not None else None


def _selects_another_cluster(options: GlobalOptions, environment: Mapping[str, str]) -> bool:
    has_variable = any(environment.get(name) for name in _VARIABLES_FOR_ANOTHER_CLUSTER)
    selectors = _OPTIONS_FOR_ANOTHER_CLUSTER.intersection(options.specified())
    if options.cluster and options.store:  # A recovery adds the nodes that it has found to the commands that it prints.
        selectors -= {"ssh_node"}
    return has_variable or bool(selectors)


def _bucket_without_credentials(location: str, environment: Mapping[str, str]) -> StoreSection | None:
    from etcd_dr.config.chart_credentials import has_credentials
    from etcd_dr.config.stores.argument import parse_store_url

    if not location:
        return None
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
