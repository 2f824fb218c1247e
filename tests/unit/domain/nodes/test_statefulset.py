"""What etcd is started with, read from a template as the kubelet and a shell would."""

from __future__ import annotations

from typing import Any

import pytest

from etcd_dr.domain.nodes.statefulset import StatefulSet
from fakes.statefulset import SetDocuments

VALUES = {("configMap", "state"): {"A": "$(POD)", "B": "map"}, ("secret", "keys"): {"word": "secret"}}
MAP = [{"configMapRef": {"name": "state"}}, {"secretRef": {"name": "keys"}, "prefix": "S_"}]
INDEX = {"fieldRef": {"fieldPath": "metadata.labels['apps.kubernetes.io/pod-index']"}}


@pytest.mark.parametrize(
    ("command", "variable", "arguments"),
    [
        pytest.param("etcd $(POD) $$(POD) $(NONE)", {}, "etcd-1 $(POD) $(NONE)", id="references"),
        pytest.param("etcd $(A) $(S_word)", {}, "$(POD) secret", id="what a map holds is not filled in"),
        pytest.param("etcd $(B)", {"value": "$(B).$(POD)"}, "map.etcd-1", id="env lies over envFrom"),
        pytest.param(
            "etcd $(B)",
            {"valueFrom": {"secretKeyRef": {"name": "keys", "key": "word"}}},
            "secret",
            id="a key of a Secret",
        ),
        pytest.param("etcd $(B)", {"valueFrom": INDEX}, "1", id="a label of the pod"),
        pytest.param(
            "etcd $(B)", {"valueFrom": {"fieldRef": {"fieldPath": "status.podIP"}}}, "10.1.0.7", id="its address"
        ),
        pytest.param(
            ["sh", "-ec", 'ulimit -n 9\nexec /bin/etcd \\\n --name "${HOSTNAME}" $B'],
            {},
            "--name etcd-1 map",
            id="behind a shell",
        ),
        pytest.param(["sh", "-c", "B=x; etcd --name $B"], {}, None, id="a variable that the script sets"),
        pytest.param(
            ["sh", "-c", "if true; then\n etcd --a\nelse\n etcd --b\nfi"], {}, None, id="two ways to start it"
        ),
        pytest.param("/run.sh", {}, None, id="a start script"),
    ],
)
def test_flags_are_filled_in_or_known_to_be_hidden(command: Any, variable: Any, arguments: str | None) -> None:
    made = SetDocuments()
    made.container.update(command=command.split() if isinstance(command, str) else command, envFrom=MAP)
    made.container["env"] += [{"name": "B", **variable}] if variable else []

    found = StatefulSet(made.document).command("etcd-1", VALUES, running={"status": {"podIP": "10.1.0.7"}})

    assert (None if found.uncertainty else " ".join(found.arguments)) == arguments
