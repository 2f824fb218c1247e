"""A restore of a cluster that runs a third-party controller."""

from __future__ import annotations

import json
import os
import re
from collections.abc import Callable
from pathlib import Path

import pytest

from real.kubeadm.cert_manager import CA, CertManager, parse_certificate
from real.kubeadm.reprovisioning import succeed
from real.kubeadm.sites import CREDENTIALS, STORE_FLAG, KubeadmSite
from real.kubeadm.user import User
from skips import skip_for_missing_program
from tools.cert_manager import find as find_cert_manager

pytestmark = [pytest.mark.suite("workloads"), pytest.mark.timeout(1800)]


@pytest.fixture
def cert_manager_build() -> Path:
    reason = "cert-manager is not installed: run `make tools SUITE=workloads`"
    return find_cert_manager(os.environ) or skip_for_missing_program(reason)


def only_snapshot_id(user: User) -> str:
    listing = user.succeed(f"{CREDENTIALS}\netcd-dr snapshot list {STORE_FLAG} -o json").stdout
    [snapshot] = json.loads(listing)["snapshots"]
    return snapshot["id"]


def test_cert_manager_works_after_a_restore(cert_manager_build: Path, make_site: Callable[..., KubeadmSite]) -> None:
    site = make_site(KubeadmSite, 1)
    cert_manager = CertManager(site.cluster)
    cert_manager.install(cert_manager_build)
    cert_manager.issue("shop", "shop.example.com")
    old_specs = cert_manager.certificate_specs()
    old_secrets = cert_manager.secrets()
    user = site.install_and_save_snapshot()
    snapshot_id = only_snapshot_id(user)

    # The snapshot does not contain the new pod, and its Lease names the old one.
    cert_manager.replace_pod()
    cert_manager.issue("shop", "store.example.com")
    cert_manager.issue("billing", "billing.example.com")
    assert cert_manager.secrets()["shop"] != old_secrets["shop"]
    # This is the mistake. cert-manager cannot recreate the CA's private key.
    site.cluster.kubectl("delete", f"certificate/{CA}", f"secret/{CA}")

    screen = succeed(user, f"restore {snapshot_id} --allow-data-loss --yes")

    assert "is recovered and verified" in screen
    assert cert_manager.certificate_specs() == old_specs
    assert cert_manager.secrets() == old_secrets

    # Without a manual restart, the restored CA signs a new request, and no restored certificate is reissued.
    old_ca = parse_certificate(old_secrets[CA])
    cert_manager.issue("wiki", "wiki.example.com")
    secrets = cert_manager.secrets()
    parse_certificate(secrets.pop("wiki")).verify_directly_issued_by(old_ca)
    assert secrets == old_secrets

    # cert-manager also watches the restored objects, and replaces a deleted Secret.
    site.cluster.kubectl("delete", "secret/shop")
    cert_manager.wait_until_issued("shop")
    parse_certificate(cert_manager.secrets()["shop"]).verify_directly_issued_by(old_ca)

    assert re.search(r"\bworkloads +([1-9]\d*) of \1 are available", screen), screen
    recovery_id = re.search(r"recovery (\S+) started", screen)[1]
    assert re.search(r"\bworkloads +([1-9]\d*) of \1 are available", succeed(user, f"recover status {recovery_id}"))
