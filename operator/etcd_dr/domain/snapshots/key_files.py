"""Checks that the API server's key files (EncryptionConfigurations) can decrypt the values in a snapshot.

If a key file is overwritten, the problem goes unnoticed until the API server restarts and can no longer read Secrets.
To detect this earlier, each node's key file is tested against encrypted values from the snapshot. Values encrypted with
a KMS are not tested. On Talos, the machine configuration is the key file.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

from etcd_dr.domain.findings import Finding, Severity
from etcd_dr.domain.layout import MACHINE_CONFIG_PATH
from etcd_dr.domain.nodes.kms import KmsProvider
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.control_plane_files import LOCAL, ControlPlaneFile, control_plane_file_name, parse_name
from etcd_dr.domain.snapshots.manifest import KeyFileTrial, Manifest
from etcd_dr.hints import ShellCommand, hint

PROVIDERS = ("aescbc", "aesgcm", "secretbox")
"""The encryption providers whose keys are stored in the EncryptionConfiguration file."""
ENCRYPTED_PREFIXES = tuple(f"k8s:enc:{provider}:v1:".encode() for provider in PROVIDERS)
_KEY_FILE_NAME = re.compile(r"/enc(ryption)?([-_]provider)?([-_]config(uration)?)?\.(ya?ml|json)$")
_KEY_FILE_FLAG = re.compile(rb"--encryption-provider-config[= ]['\"]?(/[^\s'\",]+)")


def is_key_file(file: ControlPlaneFile) -> bool:
    """Return whether the file's content or name indicates that it is an EncryptionConfiguration.

    The name is checked so that the file is still recognized if its content has been overwritten.
    """
    return b"EncryptionConfig" in file.body[:4096] or has_key_file_name(file.name)


def has_key_file_name(path: str) -> bool:
    return _KEY_FILE_NAME.search(path) is not None or path.endswith(MACHINE_CONFIG_PATH)


def key_entries(encryption_config: object) -> Iterator[tuple[str, Mapping[str, Any]]]:
    """Yield the provider and the entry of each key in a parsed EncryptionConfiguration."""
    for resource in _mappings_in(encryption_config, "resources"):
        for entry in _mappings_in(resource, "providers"):
            for provider in PROVIDERS:
                yield from ((provider, key) for key in _mappings_in(entry.get(provider), "keys"))


def kms_providers(encryption_config: object) -> tuple[KmsProvider, ...]:
    providers = []
    for resource in _mappings_in(encryption_config, "resources"):
        for entry in _mappings_in(resource, "providers"):
            if isinstance(kms := entry.get("kms"), dict):
                socket = re.sub(r"^unix:(//)?(/(?=@))?", "", str(kms.get("endpoint")))
                providers.append(KmsProvider(str(kms.get("name")), str(kms.get("apiVersion") or "v1"), socket))
    return tuple(dict.fromkeys(providers))


def _mappings_in(document: object, name: str) -> list[Mapping[str, Any]]:
    items = document.get(name) if isinstance(document, dict) else None
    return [item for item in items if isinstance(item, dict)] if isinstance(items, list) else []


def key_files_in_use(files: Iterable[ControlPlaneFile]) -> frozenset[str]:
    names = set()
    for file in files:
        for path in _KEY_FILE_FLAG.findall(file.body):
            try:
                names.add(control_plane_file_name(parse_name(file.name)[0], path.decode()))
            except ValueError:
                continue
    return frozenset(names)


def find_key_file_problem(trials: Sequence[KeyFileTrial], *, others: Iterable[Manifest] = ()) -> Finding | None:
    """Describe why a snapshot's key files failed the decryption tests, or return None if they passed.

    The finding is `about` the first file that failed. It is critical if no tested file can decrypt all objects.

    The manifests in `others` (newest first) are searched for a working key file. The hint must never lead the user to
    restart an API server, which may hold the only copy of the key in memory.
    """
    failing = _failing_files(trials)
    if not failing:
        return None
    first = failing[0]
    working_file = next((trial.name for trial in trials if trial.decrypts_all), None)
    unreadable = "the remaining objects" if first.opened else "these objects"
    more = (
        f". The same problem affects {', '.join(_display_name(trial.name) for trial in failing[1:])}"
        if failing[1:]
        else ""
    )
    return Finding(
        code="secrets.closed",
        severity=Severity.CRITICAL if working_file is None else Severity.WARNING,
        summary=f"{_display_name(first.name)} can decrypt {first.opened} of {first.tried} sampled encrypted objects, "
        "such as "
        f"Secrets ({first.problem}). An API server started with this file cannot read {unreadable}{more}",
        next_step=hint(
            "Do not restart kube-apiserver until the file contains the missing key. A running API server may still "
            "have the key in memory.",
            _key_recovery_hint(working_file, others),
            "After you have fixed the file, take a snapshot to test it:",
            ShellCommand("etcd-dr snapshot save"),
        ),
        evidence={"files": ", ".join(trial.name for trial in failing)},
        about=first.name,
    )


def _display_name(name: str) -> str:
    """Format a control-plane file name for display. The name comes from the store and may be malformed."""
    origin, _, path = name.partition("/")
    return f"/{path}" if origin == LOCAL else f"/{path} on {origin}"


def newest_key_file_problem(catalog: Catalog) -> Finding | None:
    newest = catalog.newest_verified
    if newest is None:
        return None
    others = (snapshot.manifest for snapshot in reversed(catalog.snapshots) if snapshot.is_verified)
    return find_key_file_problem(newest.manifest.key_files, others=others)


def _failing_files(trials: Sequence[KeyFileTrial]) -> list[KeyFileTrial]:
    """Return the results for key files that cannot decrypt every object, at most one per node.

    Each node is represented by the file that decrypts the most objects. Files known to be in use by an API server take
    precedence, because unused copies do not have to work.
    """
    by_origin: dict[str, list[KeyFileTrial]] = {}
    for trial in trials:
        by_origin.setdefault(trial.name.partition("/")[0], []).append(trial)

    failing = []
    for node_trials in by_origin.values():
        in_use = [trial for trial in node_trials if trial.is_in_use]
        best = max(in_use or node_trials, key=lambda trial: trial.opened)
        if not best.decrypts_all:
            failing.append(best)
    return failing


def _key_recovery_hint(working_file: str | None, others: Iterable[Manifest]) -> str:
    instructions = (
        "Copy the keys from the working file into the affected file. If two keys have the same name, list the "
        "copied key first. Do not remove any key."
    )
    if working_file is not None:
        return f"{_display_name(working_file)} decrypts all sampled objects. {instructions}"
    for other in others:
        stored = {file.name for file in other.control_plane_files.files} if other.control_plane_files else set()
        if any(trial.decrypts_all and trial.name in stored for trial in other.key_files):
            return hint(
                f"Snapshot {other.id} contains a working file that decrypted all objects sampled from that snapshot. "
                f"{instructions} Pin the snapshot and fetch the working file:",
                ShellCommand(f"etcd-dr snapshot pin {other.id}"),
                ShellCommand(f"etcd-dr snapshot download {other.id} --control-plane-files NEW-DIRECTORY"),
            )
    return hint(
        f"Find an earlier copy of the file. {instructions} Export the Secrets that are still readable, and keep "
        "them in a safe place:",
        ShellCommand('kubectl get secrets -A -o yaml > "$(mktemp exported-secrets.XXXXXX)"'),
    )
