"""The terminal and the status page during an outage on three kubeadm nodes, from the first failure to the restore.

The test saves each screen in its temporary directory. To look at them, add `-o tmp_path_retention_policy=all`.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from builders.repetition import repeated_statements
from builders.restore_output import assert_concise
from real.kubeadm.machines import Machine, wait_for
from real.kubeadm.sites import CREDENTIALS, STORE_FLAG, KubeadmSite
from real.kubeadm.user import User
from real.peers.chromium import Chromium, find_chromium

pytestmark = [pytest.mark.suite("tutorials"), pytest.mark.timeout(2400)]

PAGE = "http://127.0.0.1:9380"
OPERATOR_PODS = (
    "pods",
    "-n",
    "kube-system",
    "-l",
    "app.kubernetes.io/name=etcd-dr",
    "--field-selector=status.phase=Running",
)
FETCH_CLUSTER = "fetch('/api/v1/clusters/prod').then(response => response.text()).then(text => window.cluster = text)"


@contextmanager
def browser_in_operator_pod(machine: Machine, directory: Path) -> Iterator[Chromium]:
    """Start a browser in the network namespace of the machine's operator, which needs no port-forward."""
    operator_id = machine.process_id("etcd-dr operator")
    directory.mkdir()
    wrapper = directory / "chromium"
    wrapper.write_text(f'#!/bin/sh\nexec nsenter --target={operator_id} --net {find_chromium()} "$@"\n')
    wrapper.chmod(0o755)
    with Chromium(wrapper, directory) as browser:
        yield browser


def look(user: User, directory: Path, *, until: str = "", after: str = "") -> dict[str, str]:
    """Wait until the operator reports the finding `until` and no longer `after`, and return the text of each screen."""
    with browser_in_operator_pod(user.machine, directory) as browser:
        tab = browser.open(f"{PAGE}/clusters/prod", width=1280, height=800)

        def is_reported() -> bool:
            tab.evaluate(FETCH_CLUSTER)
            cluster = tab.evaluate("window.cluster || ''")
            return bool(cluster) and until in cluster and not (after and after in cluster)

        wait_for(f"the operator to report {until or 'no failure'}", is_reported, seconds=400, every=2)
        tab.navigate(f"{PAGE}/clusters/prod")
        (directory / "page.png").write_bytes(tab.screenshot())
        # Table rows, whose cells are separated by tabs, can have equal values, such as the time of two snapshots.
        lines = tab.evaluate("document.body.innerText").splitlines()
        screens = {"page": "\n".join(line for line in lines if "\t" not in line)}
    for command in ("status", "doctor"):
        script = f"{CREDENTIALS}\netcd-dr {command} {STORE_FLAG} --cluster prod"
        screens[command] = user.run_in_terminal(script).output
    for name, text in screens.items():
        (directory / f"{name}.txt").write_text(text)
    return screens


def test_each_screen_says_each_thing_once(make_site, stock_program, tmp_path: Path) -> None:
    site = make_site(KubeadmSite, 3)
    site.install_by_the_readme(stock_program("helm"))
    first = site.user(site.machines[0], "root")
    upgrade = first.succeed(
        "export KUBECONFIG=/etc/kubernetes/admin.conf\n"
        "helm upgrade etcd-dr etcd-dr-*.tgz -n kube-system -f values.yaml --wait "
        "--set replicas=1,config.operator.catalog_interval=15s "
        f"--set-json nodeSelector='{json.dumps({'kubernetes.io/hostname': 'cp1'})}'"
    )
    (tmp_path / "helm.txt").write_text(upgrade.stdout + upgrade.stderr)
    wait_for("the old pods to stop", lambda: len(site.cluster.get_json(*OPERATOR_PODS)["items"]) == 1, seconds=120)
    # The restore must not undo the upgrade.
    site.cluster.kubectl("-n", "kube-system", "exec", "deployment/etcd-dr", "--", "etcd-dr", "snapshot", "save")
    first.allow_ssh_to(site.machines[1:], site.network)
    block_store = f"-p tcp --dport {site.store.port} -j REJECT"
    screens = {}

    screens["healthy"] = look(first, tmp_path / "healthy", until='"held"')

    first.succeed(f"iptables -I OUTPUT {block_store}; iptables -I FORWARD {block_store}")
    screens["store"] = look(first, tmp_path / "store", until="store.unreachable")
    first.succeed(f"iptables -D OUTPUT {block_store}; iptables -D FORWARD {block_store}")

    site.machines[2].power_off()
    screens["member"] = look(first, tmp_path / "member", until="member.unreachable", after="store.unreachable")

    site.machines[1].power_off()
    screens["quorum"] = look(first, tmp_path / "quorum", until="quorum.lost")

    site.cluster.boot()
    site.cluster.wait_until_pods_run()
    site.destroy_etcd_data()
    screens["loss"] = look(first, tmp_path / "loss", until="data.older_than_snapshot")
    assert "etcd-dr restore" in screens["loss"]["page"]
    assert "kubectl" not in screens["loss"]["page"]
    restore = first.run_in_terminal(f"{CREDENTIALS}\netcd-dr restore {STORE_FLAG} --identity etcd-dr.key")
    (tmp_path / "restore.txt").write_text(restore.output)
    assert restore.status == 0, restore.output
    assert_concise(restore.output, max_lines=59)
    assert "the replaced data up to revision" in restore.output
    site.cluster.wait_until_pods_run()
    site.cluster.kubectl("-n", "kube-system", "rollout", "status", "deployment/etcd-dr", seconds=300)
    screens["restored"] = look(first, tmp_path / "restored", until='"held"')

    repeated = {
        (situation, name): repeated_statements(text)
        for situation, texts in screens.items()
        for name, text in texts.items()
    }
    assert {screen: statements for screen, statements in repeated.items() if statements} == {}
    assert "node-role.kubernetes.io/master" not in upgrade.stderr
    for name, text in screens["quorum"].items():
        assert "etcd-dr restore" in text, name
        assert "journalctl -u etcd " not in text, name
