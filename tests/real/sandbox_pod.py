"""Runs the pod of a Deployment as a process in a README sandbox, with the pod's variables and volumes."""

from __future__ import annotations

import base64
import json
import shlex
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from real.kubeadm.machines import wait_for
from real.peers.kube_apiserver import KubeApiserver
from real.readme_sandbox import Sandbox

_ACCOUNT_DIRECTORY = "/run/secrets/kubernetes.io/serviceaccount"
# The pods share the node's network and files. This also replaces the init container.
_VARIABLES = {"ETCD_DR_OPERATOR__LISTEN": "127.0.0.1:0", "ETCD_DR_PAGE__LISTEN": "127.0.0.1:0", "NODE_FILES_ROOT": "/"}


class SandboxPod:
    """A pod of the current template of kube-system/etcd-dr. `program` is the command that stands for the image."""

    def __init__(self, node: Sandbox, server: KubeApiserver, name: str, *, program: str) -> None:
        self._node = node
        self._directory = Path("/var/lib/pods", name)
        self._spec = self._get("deployment", "etcd-dr")["spec"]["template"]["spec"]
        self._generation = 0
        [container] = self._spec["containers"]
        mounts = {mount["mountPath"]: self._directory / mount["name"] for mount in container["volumeMounts"]}
        mounts = {path: source for path, source in mounts.items() if "/etcd-dr/" in path}
        mounts[_ACCOUNT_DIRECTORY] = self._directory / "account"
        node.succeed(shlex.join(["mkdir", "-p", *mounts, *map(str, mounts.values())]))
        token = node.succeed(f"kubectl -n kube-system create token {self._spec['serviceAccountName']}")
        account = {"token": token.encode(), "ca.crt": server.ca.read_bytes(), "namespace": b"kube-system"}
        self._write_volume("account", account)
        self.sync_volumes()

        variables = {variable["name"]: variable["value"] for variable in container["env"]} | _VARIABLES
        variables |= {"KUBERNETES_SERVICE_HOST": "127.0.0.1", "KUBERNETES_SERVICE_PORT": str(server.port)}
        variables |= {"HOSTNAME": name, "HOME": str(self._directory)}
        script = [f"mount --bind {source} {path}" for path, source in mounts.items()]
        script.append(shlex.join(["export", *(f"{key}={value}" for key, value in variables.items())]))
        script.append(f'cd /; unset KUBECONFIG; exec {program} "$@"')
        node.file(self._directory / "run").write_text("\n".join(script))
        self._command = f"unshare --mount sh -e {self._directory}/run"
        arguments = shlex.join(container["args"])
        node.start("sh", "-c", f"echo $$ > {self._directory}/pid; exec {self._command} {arguments} 2> {self._log}")
        self.wait_for_event("operator.started")

    def run(self, arguments: str) -> str:
        """Return the output of an etcd-dr command, like `kubectl exec`."""
        return self._node.run(f"{self._command} {arguments} 2>&1").stdout

    def stop(self) -> None:
        self._node.succeed(f'kill "$(cat {self._directory}/pid)"')
        self.wait_for_event("operator.stopped")

    def events(self) -> list[dict[str, Any]]:
        log = self._node.file(self._log)
        lines = log.read_text().splitlines(keepends=True) if log.exists() else []
        return [json.loads(line) for line in lines if line.endswith("\n")]

    def wait_for_event(self, name: str) -> None:
        wait_for(name, lambda: any(record["event"] == name for record in self.events()), seconds=180)

    def sync_volumes(self) -> None:
        """Update the files from the ConfigMaps and Secrets, as the kubelet does about once a minute."""
        for volume in self._spec["volumes"]:
            sources = volume["projected"]["sources"] if "projected" in volume else [volume]
            if files := dict(file for source in sources for file in self._read_source(source)):
                self._write_volume(volume["name"], files)

    @property
    def _log(self) -> Path:
        return self._directory / "log"

    def _read_source(self, source: dict[str, Any]) -> Iterator[tuple[str, bytes]]:
        if config_map := source.get("configMap"):
            yield from ((key, text.encode()) for key, text in self._get("cm", config_map["name"])["data"].items())
        if secret := source.get("secret"):
            resource = self._get("secret", secret.get("secretName") or secret["name"])
            assert resource or secret.get("optional"), f"the pod cannot start without {secret}"
            data = resource.get("data", {})
            paths = {item["key"]: item["path"] for item in secret.get("items", ())} or {key: key for key in data}
            yield from ((path, base64.b64decode(data[key])) for key, path in paths.items() if key in data)

    def _write_volume(self, name: str, files: dict[str, bytes]) -> None:
        """Write the files as the kubelet does: as links into a directory that each update replaces."""
        volume = self._node.file(self._directory / name)
        self._generation += 1
        content = volume / f"..{self._generation}"
        content.mkdir()
        for file_name, body in files.items():
            (content / file_name).write_bytes(body)
            (content / file_name).chmod(0o400)
        (volume / "..new").symlink_to(content.name)
        (volume / "..new").replace(volume / "..data")
        for file_name in files:
            if not (volume / file_name).is_symlink():
                (volume / file_name).symlink_to(f"..data/{file_name}")

    def _get(self, kind: str, name: str) -> dict[str, Any]:
        output = self._node.succeed(f"kubectl -n kube-system get {kind} {name} --ignore-not-found -o json")
        return json.loads(output or "{}")
