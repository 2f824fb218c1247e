"""The dry run and the restore agree on a real kubeadm node that was modified manually.

Either both refuse for the same reason and change nothing, or both succeed and the data survives a kubelet restart. The
tests share one node, which is replaced only after a failure.
"""

from __future__ import annotations

import json
import secrets
from collections.abc import Generator, Iterator
from contextlib import ExitStack

import pytest

from etcd_dr.hints import ShellCommand, hint_parts
from real.kubeadm.disasters import expire_files
from real.kubeadm.machines import CommandFailed, wait_for
from real.kubeadm.sites import CREDENTIALS, KubeadmSite
from real.kubeadm.spoilers import FUNCTIONS, SPOILERS, Spoiler

pytestmark = [pytest.mark.suite("spoiled-nodes"), pytest.mark.timeout(1800)]

_FLAGS = "--store s3://company-backups?region=eu-central-1 --cluster prod"
_SAVE_SETUP = "rm -f /root/manual.db; tar -C / -cf /root/setup.tar etc/kubernetes var/lib/kubelet/pki"
_STATE = """\
cd /etc/kubernetes; find . -type f -exec sha256sum {} + | sort
find /var/lib/etcd* -maxdepth 1 -printf '%i %p\\n' | sort
systemctl is-active kubelet containerd || :
mkdir -p /root/.local/state; find /root/.local/state -type f | sort
"""


class Node:
    """A healthy node with a snapshot in which the ConfigMap `word` differs from its current value."""

    def __init__(self, site: KubeadmSite) -> None:
        self.cluster = site.cluster
        self.machine = site.machines[0]
        self.snapshot = ""
        self.is_healthy = True
        self._root = site.install(self.machine)
        self._recipient = self._root.succeed("etcd-dr config keygen --to etcd-dr.key").stdout.strip()

    def save_snapshot(self) -> str:
        """Return the word in the snapshot."""
        word = secrets.token_hex(4)
        self.write_word(word)
        command = f"etcd-dr snapshot save {_FLAGS} --recipient {self._recipient} --accept-new-cluster-id -o json"
        self.snapshot = json.loads(self.succeed(command))["snapshot"]["id"]
        self.write_word("newer")
        self.succeed(_SAVE_SETUP)
        return word

    def write_word(self, word: str) -> None:
        document = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "word"}, "data": {"word": word}}
        self.cluster.kubectl("apply", "--request-timeout=10s", "-f", "-", stdin=json.dumps(document))

    def read_word(self) -> str:
        """Retry the read, because it can time out after a kubelet restart although /readyz has passed."""
        self.cluster.wait_for_api("cp1")
        found: dict = {}

        def is_found() -> bool:
            found.update(self.cluster.get_json("configmap", "word"))
            return bool(found)

        wait_for("the ConfigMap", is_found, seconds=300, every=1)
        return found["data"]["word"]

    def succeed(self, script: str) -> str:
        return self._root.succeed(self._with_setup(script)).stdout

    def etcd_dr(self, arguments: str):
        return self._root.run(self._with_setup(f"etcd-dr {arguments} $FLAGS"))

    def restore(self, flags: str):
        return self.etcd_dr(f"restore {self.snapshot} --allow-data-loss --yes -o json {flags}")

    def recover_in_terminal(self):
        return self._root.run_in_terminal(self._with_setup("etcd-dr restore $FLAGS"))

    def interrupt_recovery(self, plan_flags: str) -> None:
        """Run a recovery, and stop it once it has started etcd."""
        self.succeed(
            f"etcd-dr recover plan {plan_flags} $FLAGS -o json > plan.json\n"
            "etcd-dr recover run --plan plan.json --yes $FLAGS 2> run.log &\n"
            "until grep -q 'verify the cluster\\|start the etcd clients\\|error' run.log; do sleep 0.1; done\n"
            "kill -KILL $!; cat run.log; ! grep -q error run.log"
        )

    def restart_kubelet(self) -> None:
        """Return after the restarted kubelet has synchronized its pods."""
        self.machine.run("systemctl", "restart", "kubelet")
        self.cluster.wait_until_pods_run()
        self.cluster.kubectl("delete", "pods", "--all", "--wait=false")

    def undo(self, spoiler: Spoiler) -> None:
        self.succeed(spoiler.undo)
        if spoiler.refusal:
            self.succeed("rm -f /etc/kubernetes/manifests/*.bak; tar -C / -xf /root/setup.tar --overwrite")
        self.succeed("systemctl start kubelet" if self._accepts_write() else "wake_kubelet")
        wait_for("a write", self._accepts_write, seconds=400, every=1)
        self.is_healthy = True

    def _accepts_write(self) -> bool:
        try:
            self.write_word(secrets.token_hex(4))
        except CommandFailed:
            return False
        return True

    def _with_setup(self, script: str) -> str:
        variables = f"SNAPSHOT={self.snapshot}; FLAGS='{_FLAGS} --identity /root/etcd-dr.key'"
        return f"{CREDENTIALS}\n{variables}\n{FUNCTIONS}\n{script}"


@pytest.fixture(scope="module")
def healthy_nodes(open_site) -> Iterator[Iterator[Node]]:
    def generate() -> Generator[Node, None, None]:
        while True:
            with ExitStack() as stack:
                node = Node(stack.enter_context(open_site(KubeadmSite, 1)))
                while node.is_healthy:
                    node.is_healthy = False
                    yield node

    nodes = generate()
    yield nodes
    nodes.close()


@pytest.fixture
def node(healthy_nodes: Iterator[Node]) -> Node:
    return next(healthy_nodes)


def failed_checks(dry_run) -> list[dict[str, str]]:
    assert dry_run.returncode in (0, 1, 2), dry_run.stdout + dry_run.stderr
    return [check for check in json.loads(dry_run.stdout)["checks"] if check["result"] == "failed"]


@pytest.mark.parametrize("spoiler", SPOILERS, ids=lambda spoiler: spoiler.name)
def test_dry_run_and_restore_agree(node: Node, spoiler: Spoiler) -> None:
    word = node.save_snapshot()
    if spoiler.expires:
        expire_files(node.machine, *spoiler.expires)
    node.succeed(spoiler.script)
    before = node.succeed(_STATE)

    dry_run = node.restore(f"{spoiler.flags} --dry-run")
    assert node.succeed(_STATE) == before
    restore = node.restore(spoiler.flags)

    failed = failed_checks(dry_run)
    output = f"{dry_run.stdout}\n{restore.stdout}\n{restore.stderr}"
    if spoiler.refusal:
        assert spoiler.refusal in " ".join(check["detail"] for check in failed), output
        assert restore.returncode not in (0, 74), output
        assert spoiler.refusal in restore.stdout + restore.stderr, output
        assert node.succeed(_STATE) == before
    else:
        assert (failed, restore.returncode) == ([], 0), output
        node.restart_kubelet()
        assert node.read_word() == word
    if spoiler.is_cured_by_advice:
        parts = hint_parts(failed[0]["next_step"])
        node.succeed("\n".join(part.text for part in parts if isinstance(part, ShellCommand)))
        assert failed_checks(node.etcd_dr("restore --dry-run -o json")) == []
        recovered = node.recover_in_terminal()
        assert recovered.status == 0, recovered.output
        assert node.read_word() == "newer"
    node.undo(spoiler)


@pytest.mark.parametrize("is_etcd_running", [True, False])
def test_abort_reverts_the_fixes(node: Node, is_etcd_running: bool) -> None:
    node.save_snapshot()
    node.succeed("copy etcd; systemctl stop kubelet")
    if not is_etcd_running:
        node.succeed("crictl stop $(etcd_container)")
    manifests = node.succeed("ls /etc/kubernetes/manifests")
    plan_flags = f"--snapshot {node.snapshot} --allow-data-loss" if is_etcd_running else ""
    node.interrupt_recovery(plan_flags)

    aborted = node.etcd_dr("recover abort --yes")

    assert aborted.returncode == 0, aborted.stderr
    assert node.succeed("ls /etc/kubernetes/manifests") == manifests
    assert node.succeed("systemctl is-active kubelet || :").strip() == ("active" if is_etcd_running else "inactive")
    if not is_etcd_running:
        assert node.succeed("etcd_container") == ""
    restart = "systemctl restart kubelet" if is_etcd_running else "wake_kubelet"
    node.succeed(f"rm /etc/kubernetes/manifests/etcd.yaml.bak; {restart}; serves")
    assert node.read_word() == "newer"
    node.undo(Spoiler("nothing"))
