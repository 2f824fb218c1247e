"""Tests the KMS plugins on blank machines, and gets the data keys for the objects that the other checks read.

A KMS can encrypt any resource, including the ConfigMaps with kubeadm's settings. The keys are kept only in memory.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

from etcd_dr import boltdb
from etcd_dr.concurrency import run_all
from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.kubeadm.cluster_records import COLLECTIONS
from etcd_dr.domain.kubeadm.endpoint_references import SEARCHED_COLLECTIONS
from etcd_dr.domain.kubeadm.hardening import describe_kms_failure
from etcd_dr.domain.kubeadm.kms_plugins import locate_plugin
from etcd_dr.domain.kubeadm.kubelet_settings import KubeletSettings
from etcd_dr.domain.kubeadm.steps import CheckMachines, KubeadmMachine
from etcd_dr.domain.nodes.kms import DataKeys, KmsProvider, KmsValue, WrappedKey
from etcd_dr.domain.recovery.checks.blockers import with_override
from etcd_dr.errors import ConfigError, NodeFault, ToolMissing
from etcd_dr.ports.encryption_at_rest import ReadKeys
from etcd_dr.ports.kubeadm import PluginTrial
from etcd_dr.workflows.kubeadm.access import (
    KUBEADM_SECONDS,
    Files,
    fit_kubelet,
    kubeadm_node,
    shared_files,
    with_files_of_node,
)
from etcd_dr.workflows.recovery.check_results import CheckResults
from etcd_dr.workflows.recovery.steps.execution import RecoveryExecution

_SECRETS = b"/secrets/"
_READ_RESOURCES = tuple({b"/configmaps/", *COLLECTIONS, *SEARCHED_COLLECTIONS})


@dataclass(frozen=True, slots=True)
class KmsResult:
    """`read_keys` also decrypts with the data keys. `problems` are those that do not stop the recovery."""

    read_keys: ReadKeys
    providers: Sequence[KmsProvider] = ()
    problems: Sequence[str] = ()


@dataclass(slots=True)
class _PluginResults:
    data_keys: dict[WrappedKey, bytes] = field(default_factory=dict, repr=False)
    failures: list[str] = field(default_factory=list)
    untested: list[str] = field(default_factory=list)


def check_kms_plugins(step: CheckMachines, execution: RecoveryExecution, files: Files, database: Path) -> KmsResult:
    """Raises CheckFailed if a plugin does not work, unless the user ignores the check."""
    key_files = execution.ports.tools.key_files
    if key_files is None:
        raise AssertionError("the recovery's dependencies cannot parse an EncryptionConfiguration")
    providers: Sequence[KmsProvider] = ()
    if (path := shared_files(files)[0].encryption_config or "") in files:
        with suppress(ConfigError):  # The verification of the files reports an invalid file.
            providers = key_files.read(files[path].body, path).kms_providers
    if not providers:
        return KmsResult(key_files.read)

    keys = _find_wrapped_keys(database, execution) if execution.plan.expected is not None else []
    samples = list({(key.provider, key.version, key.key_id): key for key in keys}.values())
    files = with_files_of_node(execution, step.first_node, files)
    results = _PluginResults()
    results.failures += {
        f"the data needs the KMS provider {key.provider}, which is not in {path}"
        for key in samples
        if not any(map(key.belongs_to, providers))
    }

    def check(machine: KubeadmMachine) -> None:
        for provider in providers:
            own_keys = [key for key in (keys if machine is step.machines[0] else samples) if key.belongs_to(provider)]
            try:
                results.data_keys.update(_query_plugin(machine, provider, own_keys, files, execution))
            except NodeFault as error:
                results.failures.append(f"the KMS plugin {provider.name} fails on {machine.node}: {error.message}")
            except ToolMissing as error:
                results.untested.append(f"{error.message} on {machine.node}")

    run_all(check, step.machines, limit=execution.limits.parallel_steps)
    if results.failures:
        CheckResults(raises=True).add(with_override(describe_kms_failure(sorted(results.failures)), execution.plan))
    return KmsResult(
        lambda body, name: key_files.read(body, name).with_data_keys(results.data_keys),
        providers=providers,
        problems=sorted({*results.failures, *results.untested}),
    )


def _find_wrapped_keys(database: Path, execution: RecoveryExecution) -> list[WrappedKey]:
    """Return the keys of the objects that the checks read, and of one Secret for each key in the KMS."""
    keys = set()
    secret_keys = {}
    stop = execution.context.raise_if_cancelled
    for name, record in boltdb.records_with(database, (_SECRETS, *_READ_RESOURCES), scratch=database.parent, stop=stop):
        value = KmsValue.parse(KeyVersion.parse(record).value or b"")
        if value is not None and any(resource in name for resource in _READ_RESOURCES):
            keys.add(value.key)
        elif value is not None:
            secret_keys[value.key.provider, value.key.version, value.key.key_id] = value.key
    return list(keys.union(secret_keys.values()))


def _query_plugin(
    machine: KubeadmMachine,
    provider: KmsProvider,
    keys: Sequence[WrappedKey],
    files: Files,
    execution: RecoveryExecution,
) -> DataKeys:
    node = kubeadm_node(execution, machine.node)
    files = {**files, **node.read_static_pods(deadline=execution.limits.node_deadline)}
    provider, pod = locate_plugin(provider, shared_files(files)[0])
    trial = None
    if pod is not None:
        settings = KubeletSettings.parse({path: file.body for path, file in files.items()}, defaults={})
        kubelet = fit_kubelet(execution, machine, settings, old_hosts=())
        trial = PluginTrial(pod, {path: files[path] for path in pod.paths}, kubelet.registration)
    return node.query_kms_plugin(provider, keys, trial=trial, deadline=KUBEADM_SECONDS)
