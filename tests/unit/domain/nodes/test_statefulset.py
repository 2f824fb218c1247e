"""What etcd is started with, read from a template as the kubelet and a shell would."""

from __future__ import annotations

from typing import Any

from etcd_dr.domain.nodes.statefulset import StatefulSet
from fakes.statefulset import SetDocuments
from rows import rows

VALUES = {("configMap", "state"): {"A": "$(POD)", "B": "map"}, ("secret", "keys"): {"word": "secret"}}
MAP = [{"configMapRef": {"name": "state"}}, {"secretRef": {"name": "keys"}, "prefix": "S_"}]
INDEX = {"fieldRef": {"fieldPath": "metadata.labels['apps.kubernetes.io/pod-index']"}}
TEMPLATES = {
    "references": ("etcd $(POD) $$(POD) $(NONE)", {}, "etcd-1 $(POD) $(NONE)"),
    "what a map holds is not filled in": ("etcd $(A) $(S_word)", {}, "$(POD) secret"),
    "env lies over envFrom": ("etcd $(B)", {"value": "$(B).$(POD)"}, "map.etcd-1"),
    "a key of a Secret": ("etcd $(B)", {"valueFrom": {"secretKeyRef": {"name": "keys", "key": "word"}}}, "secret"),
    "a label of the pod": ("etcd $(B)", {"valueFrom": INDEX}, "1"),
    "its address": ("etcd $(B)", {"valueFrom": {"fieldRef": {"fieldPath": "status.podIP"}}}, "10.1.0.7"),
    "behind a shell": (
        ["sh", "-ec", 'ulimit -n 9\nexec /bin/etcd \\\n --name "${HOSTNAME}" $B'],
        {},
        "--name etcd-1 map",
    ),
    "a variable that the script sets": (["sh", "-c", "B=x; etcd --name $B"], {}, None),
    "two ways to start it": (["sh", "-c", "if true; then\n etcd --a\nelse\n etcd --b\nfi"], {}, None),
    "a start script": ("/run.sh", {}, None),
}


@rows("command, variable, arguments", TEMPLATES)
def test_flags_are_filled_in_or_known_to_be_hidden(command: Any, variable: Any, arguments: str | None) -> None:
    made = SetDocuments()
    made.container.update(command=command.split() if isinstance(command, str) else command, envFrom=MAP)
    made.container["env"] += [{"name": "B", **variable}] if variable else []

    found = StatefulSet(made.document).command("etcd-1", VALUES, running={"status": {"podIP": "10.1.0.7"}})

    assert (None if found.uncertainty else " ".join(found.arguments)) == arguments
