"""The Talos manifests request minimal privileges and are consistent with each other."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import yaml

FOLDER = Path(__file__).resolve().parents[3] / "deploy" / "talos"
ROLE = "os:etcd:backup"


def documents(name: str) -> list[dict[str, Any]]:
    return [document for document in yaml.safe_load_all((FOLDER / name).read_text()) if document]


def test_grants_only_the_backup_role_in_one_namespace() -> None:
    """A pod never gets os:admin."""
    [before] = documents("kubernetes-access-before-1.14.yaml")
    [new] = documents("kubernetes-access-from-1.14.yaml")
    [account] = [
        document for document in documents("namespace-and-access.yaml") if document["kind"] == "ServiceAccount"
    ]
    old = before["machine"]["features"]["kubernetesTalosAPIAccess"]

    assert account["spec"]["roles"] == old["allowedRoles"] == new["allowedRoles"] == [ROLE]
    assert (
        old["allowedKubernetesNamespaces"] == new["allowedKubernetesNamespaces"] == [account["metadata"]["namespace"]]
    )


def test_cronjob_mounts_the_secret_that_talos_creates() -> None:
    """Talos names the Secret after the ServiceAccount. It must be mounted at the path that etcd-dr reads."""
    [account] = [
        document for document in documents("namespace-and-access.yaml") if document["kind"] == "ServiceAccount"
    ]
    [job] = documents("cronjob.yaml")
    pod = job["spec"]["jobTemplate"]["spec"]["template"]["spec"]
    [container] = pod["containers"]
    secrets = {volume["name"]: volume["secret"]["secretName"] for volume in pod["volumes"] if "secret" in volume}
    mounts = {mount["name"]: mount["mountPath"] for mount in container["volumeMounts"]}

    assert secrets == {"talos": account["metadata"]["name"], "signing": "etcd-dr-signing"}
    assert f"--signing-key={mounts['signing']}/signing.key" in container["args"]
    assert mounts["talos"] == "/var/run/secrets/talos.dev"
    assert pod["automountServiceAccountToken"] is False
    assert container["securityContext"]["readOnlyRootFilesystem"] is True
