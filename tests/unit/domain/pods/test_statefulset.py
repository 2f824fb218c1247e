"""Resolving etcd's arguments from a pod template, as the kubelet and a shell would."""

from __future__ import annotations

from typing import Any

import pytest

from etcd_dr.domain.pods.statefulset import StatefulSet
from fakes.statefulset import StatefulSetDocuments

VALUES = {("configMap", "state"): {"A": "$(POD)", "B": "map"}, ("secret", "keys"): {"word": "secret"}}
ENV_FROM = [{"configMapRef": {"name": "state"}}, {"secretRef": {"name": "keys"}, "prefix": "S_"}]
POD_INDEX = {"fieldRef": {"fieldPath": "metadata.labels['apps.kubernetes.io/pod-index']"}}


@pytest.mark.parametrize(
    ("command", "variable", "arguments"),
    [
        pytest.param(
            ["etcd", "$(POD)", "$$(POD)", "$(NONE)"], {}, ["etcd-1", "$(POD)", "$(NONE)"], id="variable references"
        ),
        pytest.param(["etcd", "$(A)", "$(S_word)"], {}, ["$(POD)", "secret"], id="ConfigMap values are not expanded"),
        pytest.param(["etcd", "$(B)"], {"value": "$(B).$(POD)"}, ["map.etcd-1"], id="env overrides envFrom"),
        pytest.param(
            ["etcd", "$(B)"],
            {"valueFrom": {"secretKeyRef": {"name": "keys", "key": "word"}}},
            ["secret"],
            id="Secret key",
        ),
        pytest.param(["etcd", "$(B)"], {"valueFrom": POD_INDEX}, ["1"], id="pod label"),
        pytest.param(
            ["etcd", "$(B)"],
            {"valueFrom": {"fieldRef": {"fieldPath": "status.podIP"}}},
            ["10.1.0.7"],
            id="pod IP address",
        ),
        pytest.param(
            ["sh", "-ec", 'ulimit -n 9\nexec /bin/etcd \\\n --name "${HOSTNAME}" $B'],
            {},
            ["--name", "etcd-1", "map"],
            id="shell wrapper",
        ),
        pytest.param(["sh", "-c", "B=x; etcd --name $B"], {}, None, id="variable set by the script"),
        pytest.param(["sh", "-c", "if true; then\n etcd --a\nelse\n etcd --b\nfi"], {}, None, id="two etcd commands"),
        pytest.param(["/run.sh"], {}, None, id="external start script"),
    ],
)
def test_arguments_are_resolved_or_marked_as_uncertain(
    command: list[str], variable: dict[str, Any], arguments: list[str] | None
) -> None:
    documents = StatefulSetDocuments()
    documents.container.update(command=command, envFrom=ENV_FROM)
    if variable:
        documents.container["env"].append({"name": "B", **variable})

    resolved = StatefulSet(documents.document).command("etcd-1", VALUES, running={"status": {"podIP": "10.1.0.7"}})

    assert (None if resolved.uncertainty else list(resolved.arguments)) == arguments
