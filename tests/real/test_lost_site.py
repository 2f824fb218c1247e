"""A cluster loses every machine, including the worker that ran its fail-closed webhook."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path

import pytest

from etcd_dr.hints import hint_commands
from real.kubeadm import hardening
from real.kubeadm.cluster import IGNORED_PREFLIGHT_ERRORS
from real.kubeadm.machines import Machine
from real.kubeadm.production import ProductionSite
from real.kubeadm.reprovisioning import FLAGS, assert_blank, fail, last_report, run, run_as_admin
from real.kubeadm.sites import CREDENTIALS
from real.kubeadm.user import User

pytestmark = [pytest.mark.suite("reprovision-faults"), pytest.mark.timeout(2400)]


class SiteWithKms(ProductionSite):
    """A KMS plugin under systemd encrypts the Secrets and the ConfigMaps."""

    def configure(self) -> None:
        super().configure()
        self.cluster.files |= hardening.hardened_files()
        self.start_kms_plugins()

    def start_kms_plugins(self) -> None:
        for machine in self.machines:
            hardening.start_kms_unit(self.cluster, machine)


class SiteWithNodeAsEndpoint(ProductionSite):
    endpoint = ""


def join_worker(site: ProductionSite, worker: Machine, commands: list[str]) -> None:
    join = site.user(site.machines[0], "root").succeed("\n".join(commands)).stdout.splitlines()[-1]
    worker.run("sh", "-c", f"{join} --ignore-preflight-errors={IGNORED_PREFLIGHT_ERRORS}", seconds=400)
    site.kubectl("wait", f"node/{worker.name}", "--for=create", "--timeout=110s")  # `kubeadm join` may return first.
    site.kubectl("wait", f"node/{worker.name}", "--for=condition=Ready", "--timeout=240s", seconds=270)


def restore_commands_in_status(site: ProductionSite, user: User) -> list[str]:
    result = user.run(f"{CREDENTIALS}\netcd-dr status {FLAGS} --ssh-node {site.machines[0].address} -o json")
    assert result.stdout, result.stderr
    [status] = json.loads(result.stdout)["clusters"]
    findings = status["health"]["findings"]
    assert status["etcd"] in ("healthy", "degraded"), findings
    relaxed = [finding for finding in findings if finding["code"] == "kubernetes.webhook_relaxed"]
    return [command for finding in relaxed for command in hint_commands(finding["next_step"])]


def test_reprovisions_a_lost_site_and_joins_a_worker_by_the_printed_commands(
    make_site: Callable[..., SiteWithKms], stock_program: Callable[[str], Path]
) -> None:
    site = make_site(SiteWithKms, 1)
    hardening.approve_serving_certificates(site)
    user = site.install_with_frequent_backups(stock_program("helm"))
    flags = site.replace_machines(["cp1"], {"cp1": 7})
    worker = site.replace_workers("new-worker", 8)
    assert hardening.KMS_SOCKET in fail(user, f"restore {flags} --dry-run")
    assert_blank(site, "cp1")
    site.start_kms_plugins()

    result = run(user, f"restore {flags}")

    print(result.output)  # The report of a failed test includes the output.
    assert result.status == 0
    report = last_report(user)
    assert report["kubernetes"]["pod_ran_on"] == "cp1"
    assert report["kubernetes"]["missing_workers"] == "worker"
    prepare_join, restore_webhook = map(hint_commands, report["afterwards"][:2])

    join_worker(site, worker, prepare_join)
    site.assert_works()

    assert restore_commands_in_status(site, user) == restore_webhook != []
    run_as_admin(site, restore_webhook)

    assert restore_commands_in_status(site, user) == []
    site.assert_same_cluster({"cp1": "cp1"})
    screen = " ".join(result.output.replace("\\\n", "").split())
    assert "would block new workers" in screen.partition("plan digest")[0]
    assert [command for command in (*prepare_join, *restore_webhook) if command not in screen] == []
    hardening.assert_still_hardened(site, screen)


@pytest.mark.suite("reprovision-endpoints")
def test_moves_to_another_endpoint_and_prints_the_webhook_change_that_it_may_not_make(
    make_site: Callable[..., ProductionSite],
) -> None:
    site = make_site(SiteWithNodeAsEndpoint, 1)
    site.kubectl("create", "configmap", "calico", "--from-literal=KUBERNETES_SERVICE_HOST=10.0.0.1")
    user = site.save_snapshot()
    flags = site.replace_machines(["cp1"], {"cp1": 7})
    worker = site.replace_workers("new-worker", 8)

    result = run(user, f"restore {flags} --ssh-node cp1=10.0.0.1 --yes")

    print(result.output)
    assert result.status == 0
    assert site.get_json("configmap", "calico")["data"] == {"KUBERNETES_SERVICE_HOST": "10.0.0.7"}
    assert restore_commands_in_status(site, user) == []
    relax_webhook, _, prepare_join = map(hint_commands, last_report(user)["afterwards"][:3])

    run_as_admin(site, relax_webhook)
    join_worker(site, worker, prepare_join)
    run_as_admin(site, restore_commands_in_status(site, user))

    site.assert_same_cluster({"cp1": "cp1"})
    assert "default/calico" in result.output
