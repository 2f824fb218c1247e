"""Gives the operator its signing key through the Secret that the chart mounts."""

from __future__ import annotations

import base64
import re
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

from etcd_dr.adapters.kubernetes.api import KubernetesApi
from etcd_dr.config.model import SIGNING_SECRET_VARIABLE
from etcd_dr.config.store_keys import DEFAULT_SIGNING_KEY_NAME
from etcd_dr.errors import ResourceMissing, UsageError

_TIMEOUT_SECONDS = 30.0
_RECIPIENT = re.compile(r"\bage1[a-z0-9]{58,}")


@dataclass(frozen=True, slots=True)
class SigningSecret:
    api: KubernetesApi
    namespace: str
    name: str

    def __str__(self) -> str:
        return f"the Secret {self.namespace}/{self.name} in {self.api.cluster}"

    def check(self) -> None:
        """Check that the Secret can be written. Raises KubernetesError."""
        self._write("", query={"dryRun": "All"})

    def read(self) -> bytes:
        secret = self.api.get_if_exists(f"/api/v1/namespaces/{self.namespace}/secrets/{self.name}")
        return base64.b64decode(secret.get("data", {}).get(DEFAULT_SIGNING_KEY_NAME, ""))

    def read_recipients(self) -> frozenset[str]:
        """Return the age recipients in the operator's configuration. Raises UsageError if no operator reads the Secret."""
        pod = next(self._operator_pods(), None)
        if pod is None:
            raise UsageError(
                f"no etcd-dr operator reads its signing key from {self}",
                next_step="Select the operator's cluster with --kubeconfig or --kube-context. Upgrade the Helm release "
                "first, and use the command that its `etcd-dr status` prints.",
            )
        volume = next(volume for volume in pod["volumes"] if volume["name"] == "config")
        name = volume["projected"]["sources"][0]["configMap"]["name"]
        config_map = self.api.get(f"/api/v1/namespaces/{self.namespace}/configmaps/{name}")
        return frozenset(_RECIPIENT.findall("\n".join(config_map["data"].values()).lower()))

    def write(self, key_text: str) -> None:
        """Set the signing key. The Secret's other keys, such as the store's credentials, are preserved."""
        self._write(key_text, query={})

    def _write(self, key_text: str, *, query: dict[str, str]) -> None:
        secrets = f"/api/v1/namespaces/{self.namespace}/secrets"
        data = {DEFAULT_SIGNING_KEY_NAME: base64.b64encode(key_text.encode()).decode()}
        try:
            self.api.merge(f"{secrets}/{self.name}", {"data": data}, seconds=_TIMEOUT_SECONDS, **query)
        except ResourceMissing:
            secret = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": self.name}, "data": data}
            self.api.create(secrets, secret, query=query)

    def _operator_pods(self) -> Iterator[dict[str, Any]]:
        variable = {"name": SIGNING_SECRET_VARIABLE, "value": f"{self.namespace}/{self.name}"}
        for deployment in self.api.get(f"/apis/apps/v1/namespaces/{self.namespace}/deployments")["items"]:
            pod = deployment["spec"]["template"]["spec"]
            if any(variable in container.get("env", ()) for container in pod["containers"]):
                yield pod
