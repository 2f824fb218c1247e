"""A database, a daily job and a volume that keep changing between a snapshot and its restore."""

from __future__ import annotations

import json
import re
from datetime import UTC, datetime, timedelta
from pathlib import Path
from string import Template

from real.kubeadm.machines import wait_for
from real.kubeadm.production import ProductionSite
from real.kubeadm.sites import CREDENTIALS, STORE_FLAG
from real.kubeadm.user import User
from tools.container_image import pack
from tools.node_disk import REGISTRY

IMAGES = {version: f"{REGISTRY}/db:{version}" for version in (16, 17)}
_CLAIM = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}, "volumeName": "orders"}


def import_images(site: ProductionSite, node: str, busybox: Path) -> None:
    for version, name in IMAGES.items():
        file = site.network.directory / "version"
        file.write_text(str(version))
        layer = {"/bin/busybox": busybox, "/bin/cat": busybox, "/bin/sleep": busybox, "/version": file}
        image = pack(file.with_suffix(".tar"), name=name, layers=[layer], config={"Entrypoint": ["/bin/busybox"]})
        site.cluster.import_image(node, image)


class Applications:
    def __init__(self, site: ProductionSite, node: str, busybox: Path):
        self._site = site
        self._data = site.cluster.machines[node].disk / "var/lib/applications"
        import_images(site, node, busybox)
        schedule = f"0 {(datetime.now(UTC) - timedelta(hours=2)).hour} * * *"
        template = Template(Path(__file__).with_suffix(".yaml").read_text())
        self._create(template.substitute(node=node, image=IMAGES[16], schedule=schedule))
        self._claim_volume()
        self.wait_for_database(16)

    def save_snapshot_at_a_bad_time(self, user: User) -> str:
        """Save a snapshot in which the job is due and the volume's namespace is being deleted, and return its ID.

        The administrator then protects the volume, before the controllers continue.
        """
        site = self._site
        recipient = re.search(r"age1\w+", (user.home / "etcd-dr.key").read_text())[0]
        last_run = {"status": {"lastScheduleTime": f"{datetime.now(UTC) - timedelta(days=1):%Y-%m-%dT%H:%M:%SZ}"}}
        self._signal_controllers("STOP")
        site.kubectl("patch", "cronjob/billing", "--subresource=status", "--type=merge", "-p", json.dumps(last_run))
        site.kubectl("delete", "namespace", "shop", "--wait=false")
        root = site.user(site.machines[0], "root")
        options = f"--cluster prod --recipient {recipient}"
        if (root.home / "signing.key").exists():  # After the README's installation, an unsigned snapshot is rejected.
            options += " --signing-key signing.key"
        saved = root.succeed(f"{CREDENTIALS}\netcd-dr snapshot save {STORE_FLAG} {options}").stdout
        self._patch_volume(persistentVolumeReclaimPolicy="Retain")
        self._signal_controllers("CONT")
        return re.search(r"\d{8}T\d{6}Z-[0-9a-f]+", saved)[0]

    def move_on(self) -> None:
        """Upgrade the database, bind the volume again, create a Secret, and let the job finish."""
        site = self._site
        self.upgrade_database()
        site.kubectl("wait", "--for=delete", "namespace/shop", "--timeout=300s")
        self._patch_volume(claimRef=None)
        self._claim_volume()
        site.kubectl("create", "secret", "generic", "newer-key", "--from-literal=key=new")
        self._wait("the job", lambda: site.get_json("cronjob/billing").get("status", {}).get("lastSuccessfulTime"))
        self.wait_for_database(17)

    def upgrade_database(self) -> None:
        self._site.kubectl("set", "image", "statefulset/db", f"db={IMAGES[17]}")

    def wait_for_database(self, version: int) -> None:
        self._wait(f"version {version} of the database", lambda: self.log("db")[-1:] == [f"start {version}"])

    def assert_unharmed(self) -> None:
        """Wait until the controllers have acted on the restored data, and check what they have done."""
        site = self._site
        self._wait("the release of the volume", lambda: self._volume_phase() == "Released")
        assert site.get_json("pv/orders")["spec"]["persistentVolumeReclaimPolicy"] == "Retain"
        assert site.get_json("jobs")["items"] == []
        assert self.log("billing") == ["charged"]
        events = [line.split()[0] for line in self.log("db")]
        assert events == ["start", *["stop", "start"] * (len(events) // 2)], "two databases have run at once"

    def log(self, name: str) -> list[str]:
        file = self._data / name
        return file.read_text().splitlines() if file.exists() else []

    def _claim_volume(self) -> None:
        namespace = {"kind": "Namespace", "metadata": {"name": "shop", "labels": {"owner": "shop"}}}
        claim = {"kind": "PersistentVolumeClaim", "metadata": {"name": "orders", "namespace": "shop"}, "spec": _CLAIM}
        self._create("\n".join(json.dumps({"apiVersion": "v1", **manifest}) for manifest in (namespace, claim)))
        self._wait("a bound volume", lambda: self._volume_phase() == "Bound")

    def _volume_phase(self) -> str:
        return self._site.get_json("pv/orders").get("status", {}).get("phase")

    def _patch_volume(self, **spec) -> None:
        self._site.kubectl("patch", "pv/orders", "--type=merge", "-p", json.dumps({"spec": spec}))

    def _create(self, manifests: str) -> None:
        self._site.kubectl("create", "--validate=false", "-f", "-", stdin=manifests)

    def _signal_controllers(self, signal: str) -> None:
        for machine in self._site.machines:
            machine.attempt("pkill", f"-{signal}", "-f", "^kube-controller-manager")

    def _wait(self, description: str, condition) -> None:
        wait_for(description, condition, seconds=300, every=1)
