"""Completes the commands that the operator suggests on its pages, in its API and in notifications.

The reader of a hint has neither the operator's configuration nor its credentials, and the Kubernetes API may be down.

- A command that writes backups or depends on the operator's settings runs where the operator runs, unless that is a
  pod that `kubectl exec` cannot reach.
- Any other command specifies the store, so that it needs no configuration file. If options cannot describe the cluster,
  for example because it has copies, the command refers to the configuration file or the Helm values instead.
- No command contains a secret. A file that the reader must supply is a placeholder that starts with `/PATH/TO/`.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from etcd_dr.adapters.key_files import read_key_file
from etcd_dr.cli.hint_completion import HintCompleter
from etcd_dr.cli.platforms import platform_cli
from etcd_dr.config.portable_url import PLACEHOLDER_DIRECTORY, placeholder_for, portable_url
from etcd_dr.config.target import Target
from etcd_dr.domain.signatures import Signer
from etcd_dr.hints import ShellCommand, hint, hint_parts

DEPLOYMENT_VARIABLE = "OPERATOR_DEPLOYMENT"
"""The operator's Deployment as NAMESPACE/NAME. The chart sets this variable."""

_KEY_PLACEHOLDER = PLACEHOLDER_DIRECTORY / "etcd-dr.key"
_OPERATOR_COMMAND = re.compile(
    r"etcd-dr (snapshot (save|import|copy|sign|pin|unpin|prune|delete|undelete|verify-external)|members defragment"
    r"|config (check|show)|status (objectives|report)|operator)\b"
)
_PORTABLE_COMMAND = re.compile(r"etcd-dr snapshot (save|pin|unpin|undelete)\b")
"""The operator's commands for which options can replace the configuration."""
_RESCUE_OPTION = re.compile(r" --(endpoint|from-data-dir)(?!\S)")
"""The options with which `snapshot save` rescues data in an outage, when `kubectl exec` does not work."""
_CONFIGURED_STORE_OPTION = re.compile(r" --(store [a-zA-Z0-9-]+|repair)(?!\S)")
_COMMAND_START = re.compile(r"(?<![^\s(])(?=etcd-dr \w)")
_INLINE_COMMAND = re.compile(r"(?<=[Rr]un `)etcd-dr [^`]+(?=`)")


@dataclass(frozen=True, slots=True)
class OperatorLocation:
    """`deployment` is empty unless the operator runs in a pod of the chart."""

    config_file: Path | None
    deployment: str

    def path_for_reader(self, path: Path) -> Path:
        return placeholder_for(path) if self.deployment else path


class OperatorHints:
    """Implements `HintPresenter` for the clusters in the operator's configuration."""

    def __init__(
        self,
        targets: Iterable[Target],
        *,
        config_file: Path | None,
        environment: Mapping[str, str],
        is_pod_reachable: Callable[[str], bool] = lambda _cluster: True,
    ) -> None:
        self._targets = {target.effective_name: target for target in targets}
        self._location = OperatorLocation(
            config_file and config_file.absolute(), environment.get(DEPLOYMENT_VARIABLE, "")
        )
        self._is_pod_reachable = is_pod_reachable

    def with_pod_check(self, is_pod_reachable: Callable[[str], bool]) -> OperatorHints:
        return OperatorHints(
            self._targets.values(),
            config_file=self._location.config_file,
            environment={DEPLOYMENT_VARIABLE: self._location.deployment},
            is_pod_reachable=is_pod_reachable,
        )

    def complete(self, text: str, cluster: str) -> str:
        target = self._targets[cluster]
        parts: list[str | ShellCommand] = []
        for part in hint_parts(text):
            if isinstance(part, ShellCommand):
                parts.append(ShellCommand(self._complete_line(part.text, target)))
            else:
                parts.append(_INLINE_COMMAND.sub(lambda match: self._complete_line(match[0], target), part))
        return hint(*parts)

    def instructions(self, cluster: str) -> str:
        target = self._targets[cluster]
        options = _reader_options(target, self._location)
        is_in_pod = bool(self._location.deployment)
        if not is_in_pod:
            place = "in a root shell on the operator's machine"
        elif options.keys() & platform_cli(target.platform).cluster_options(target, self._location):
            place = "on a machine that can reach the cluster"
        else:
            place = "in a root shell on a control-plane node"
        has_credentials = "config" in options and not is_in_pod
        if not has_credentials and any(store.section.directory is None for store in target.stores):
            place += ", with the store's credentials exported"
        sentences = [f"Run etcd-dr commands {place}."]
        if str(PLACEHOLDER_DIRECTORY) in str(options):
            sentences.append(f"Replace {PLACEHOLDER_DIRECTORY} with the location of each file.")
        return " ".join(sentences)

    def _complete_line(self, line: str, target: Target) -> str:
        line = line.replace("--identity KEYFILE", f"--identity {_KEY_PLACEHOLDER}")
        return "".join(self._complete_command(command, target) for command in _COMMAND_START.split(line))

    def _complete_command(self, command: str, target: Target) -> str:
        location = self._location
        cluster = target.effective_name
        if " --operator-secret " in command:  # The key file must stay out of the pod.
            is_complete = " --store " in command
            return (
                command
                if is_complete
                else _completer(target, _reader_options(target, location)).complete_command(command)
            )
        needs_operator = _OPERATOR_COMMAND.match(command) or _CONFIGURED_STORE_OPTION.search(command)
        if not needs_operator or not command.startswith("etcd-dr "):
            return _completer(target, _reader_options(target, location)).complete_command(command)
        if not location.deployment:
            return HintCompleter({"config": location.config_file, "cluster": cluster}).complete_command(command)
        can_run_in_pod = platform_cli(target.platform).can_run_in_pod(command)
        if not can_run_in_pod or _RESCUE_OPTION.search(command) or not self._is_pod_reachable(cluster):
            return _completer(target, _writer_options(command, target, location)).complete_command(command)
        namespace, _, name = location.deployment.partition("/")
        kubectl = shlex.join(["kubectl", "-n", namespace, "exec", "-it", f"deployment/{name}", "--"])
        return f"{kubectl} {HintCompleter({'cluster': cluster}).complete_command(command)}"


def _completer(target: Target, options: Mapping[str, Any]) -> HintCompleter:
    return HintCompleter(options, may_sign_with_identity=_has_operator_key(target))


def _has_operator_key(target: Target) -> bool:
    """Return whether the signing key is derived from an identity, which can then replace it."""
    key_file = target.store_keys.signing_key
    return key_file is not None and read_key_file(key_file).requires_signatures


def _reader_options(target: Target, location: OperatorLocation, *, needs_settings: bool = False) -> dict[str, Any]:
    """Return the global options that replace the operator's configuration, keyed as in `GlobalOptions`."""
    options: dict[str, Any] = {"cluster": target.effective_name}
    config_file = PLACEHOLDER_DIRECTORY / "values.yaml" if location.deployment else location.config_file
    if config_file is not None and (needs_settings or _needs_configuration(target, location)):
        options["config"] = config_file
    else:
        options["store"] = portable_url(target.require_store(), location.path_for_reader)
        options["no_encryption"] = not target.encryption.enabled
        options |= _member_options(target, location)
        if target.trust is not None:
            options["signer"] = [
                *(Signer.parse(line).key for line in target.trust.signers),
                *map(location.path_for_reader, target.trust.signers_files),
            ]
    options |= platform_cli(target.platform).credential_options(location)
    if target.encryption.enabled:
        identities = list(map(location.path_for_reader, target.encryption.identity_files))
        options["identity"] = identities or [_KEY_PLACEHOLDER]
    return options


def _needs_configuration(target: Target, location: OperatorLocation) -> bool:
    node_options = platform_cli(target.platform).cluster_options(target, location)
    has_node_settings = target.control_plane is not None and not node_options
    has_login = target.etcd is not None and target.etcd.username is not None
    return bool(target.copies) or target.external_backups is not None or has_node_settings or has_login


def _member_options(target: Target, location: OperatorLocation) -> dict[str, Any]:
    if options := platform_cli(target.platform).cluster_options(target, location):
        return options
    etcd = target.etcd
    if etcd is None or etcd.kubeadm or location.deployment:
        return {}  # On a node, etcd-dr detects the members and a client certificate.
    return {"endpoints": ",".join(etcd.endpoints), "cacert": etcd.cacert, "cert": etcd.cert, "key": etcd.key}


def _writer_options(command: str, target: Target, location: OperatorLocation) -> dict[str, Any]:
    """Return the global options that run one of the operator's commands outside its pod."""
    is_portable = _PORTABLE_COMMAND.match(command) and not _CONFIGURED_STORE_OPTION.search(command)
    options = _reader_options(target, location, needs_settings=not is_portable)
    if "config" not in options:
        options["recipient"] = list(target.encryption.recipients)
        options["recipients_file"] = list(map(location.path_for_reader, target.encryption.recipients_files))
    # A rescue must not wait for a key that may exist only in a Secret. An operator key follows from the identity.
    key_file = target.trust.signing_key if target.trust is not None else None
    if key_file is not None and not _RESCUE_OPTION.search(command) and not _has_operator_key(target):
        options["signing_key"] = location.path_for_reader(key_file)
    return options
