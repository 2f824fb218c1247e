"""Gives the operator its signing key through the Secret that the chart mounts."""

from __future__ import annotations

import base64
from collections.abc import Collection, Iterator
from dataclasses import dataclass
from typing import Any

from etcd_dr.adapters.kubernetes.api import KubernetesApi
from etcd_dr.config.model import SIGNING_SECRET_VARIABLE
from etcd_dr.config.store_keys import DEFAULT_SIGNING_KEY_NAME
from etcd_dr.errors import ResourceMissing, UsageError

_TIMEOUT_SECONDS = 30.0
_CHECK_CONTEXT_HINT = "Select the operator's cluster with --kubeconfig or --kube-context. Nothing was changed."


@dataclass(frozen=True, slots=True)
class SigningSecret:
    api: KubernetesApi
    namespace: str
    name: str

    def __str__(self) -> str:
        return f"the Secret {self.namespace}/{self.name} in {self.api.cluster}"

    def check(self, recipients: Collection[str]) -> None:
        """Check that an operator reads this Secret and encrypts to one of the recipients, and that it can be written.

        With the wrong kubeconfig, the key would replace that of another cluster's operator. Raises UsageError or
        KubernetesError.
        """
        pod = next(self._operator_pods(), None)
        if pod is None:
            raise UsageError(
                f"no etcd-dr operator reads its signing key from {self}",
                next_step=f"Upgrade the Helm release, and use the command that its `etcd-dr status` prints. "
                f"{_CHECK_CONTEXT_HINT}",
            )
        configuration = self._read_configuration(pod)
        if recipients and "age1" in configuration and not any(recipient in configuration for recipient in recipients):
            raise UsageError(f"the operator that reads {self} encrypts to another key", next_step=_CHECK_CONTEXT_HINT)
        self._write("", query={"dryRun": "All"})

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

    def _read_configuration(self, pod: dict[str, Any]) -> str:
        volume = next(volume for volume in pod["volumes"] if volume["name"] == "config")
        name = volume["projected"]["sources"][0]["configMap"]["name"]
        config_map = self.api.get(f"/api/v1/namespaces/{self.namespace}/configmaps/{name}")
        return "\n".join(config_map.get("data", {}).values()).lower()
