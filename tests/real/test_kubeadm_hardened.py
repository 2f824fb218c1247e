"""A cluster with an external CA, and with a KMS plugin in a static pod, loses its control plane."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from real.kubeadm import hardening
from real.kubeadm.production import ProductionSite
from real.kubeadm.reprovisioning import assert_blank, fail, run, succeed

pytestmark = [pytest.mark.suite("reprovision-faults"), pytest.mark.timeout(2400)]

CA_KEY = "/etc/kubernetes/pki/ca.key"
CA_CERTIFICATE = "/etc/kubernetes/pki/ca.crt"


class SiteWithKmsPod(ProductionSite):
    """The KMS encrypts all resources."""

    def configure(self) -> None:
        super().configure()
        self.cluster.files |= hardening.hardened_files(["*.*"]) | hardening.KMS_POD_FILES
        self.import_kms_images()

    def import_kms_images(self) -> None:
        for machine in self.machines:
            hardening.import_kms_image(self.cluster, machine)

    def make_ca_external(self) -> dict[str, str]:
        """Remove the CA's key, and let kubeadm write the manifest for an external CA. Return the CA's files."""
        [machine] = self.machines
        files = {path: machine.run("cat", path) for path in (CA_KEY, CA_CERTIFICATE)}
        machine.run("rm", CA_KEY)
        machine.run("kubeadm", "init", "phase", "control-plane", "controller-manager", "--config=/etc/kubeadm.yaml")
        return files


def test_reprovisions_only_with_a_working_plugin_and_a_decision_about_the_ca(
    make_site: Callable[..., SiteWithKmsPod],
) -> None:
    site = make_site(SiteWithKmsPod, 1)
    authority = site.make_ca_external()
    user = site.save_snapshot()
    flags = site.replace_machines(["cp1"], {"cp1": 7, "cp2": 8})

    assert "its static pod does not start" in fail(user, f"restore {flags} --dry-run")
    site.import_kms_images()
    assert "would replace an external CA" in fail(user, f"restore {flags}")
    with_consent = run(user, f"restore {flags} --dry-run --ignore-check rebuild.external_ca")
    assert "self-signed CA replaces" in " ".join(with_consent.output.split()), with_consent.output
    assert_blank(site, "cp1", "cp2")
    assert [machine.run("crictl", "pods", "--quiet") for machine in site.machines] == ["", ""]

    for path, text in authority.items():
        site.machines[0].write(path, text)
    output = succeed(user, f"restore {flags}")

    print(output)  # The report of a failed test includes the output.
    assert "Remove the keys of the external CA" in output
    assert site.with_old_credentials("get", "configmaps").returncode == 0
    site.assert_has_old_data()
    hardening.assert_still_hardened(site, output)
    site.assert_works()
