"""A restore stops, restarts and verifies the API servers on machines without etcd."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from real.kubeadm.external_etcd import SeparateEtcdPodSite, SharedEtcdUnitSite
from real.kubeadm.machines import Machine
from real.kubeadm.sites import CREDENTIALS, STORE_FLAG
from real.kubeadm.user import User

pytestmark = [pytest.mark.suite("systemd"), pytest.mark.timeout(2400)]

_RESTORE = "restore --yes --allow-data-loss"
_MV_THAT_CANNOT_PLACE_DATA = '#!/bin/sh\ncase " $* " in *-staged/member*) exit 2 ;; esac\nexec /usr/bin/mv "$@"\n'


def command(arguments: str) -> str:
    return f"{CREDENTIALS}\netcd-dr {arguments} {STORE_FLAG} --identity etcd-dr.key 2>&1"


def succeed(user: User, arguments: str) -> str:
    output = user.succeed(command(arguments)).stdout
    return " ".join(output.split())


def api_server_process(machine: Machine) -> str:
    return machine.attempt("pgrep", "-x", "kube-apiserver").stdout


def interrupt_restore(root: User) -> None:
    """Run a restore that fails while etcd is stopped."""
    root.succeed(f"install /dev/stdin /usr/local/bin/mv <<'END'\n{_MV_THAT_CANNOT_PLACE_DATA}END")
    output = root.run(command(_RESTORE)).stdout
    root.succeed("rm /usr/local/bin/mv")
    assert "place-data" in output, output


@pytest.mark.parametrize(("site_type", "size"), [(SeparateEtcdPodSite, 1), (SharedEtcdUnitSite, 2)])
def test_restore_controls_the_api_server_on_another_machine(
    make_site: Callable[..., SeparateEtcdPodSite], site_type: type[SeparateEtcdPodSite], size: int
) -> None:
    site = make_site(site_type, size)
    host, separate = site.machines
    site.cluster.wait_until_pods_run()
    root = site.install_and_save_snapshot()
    root.allow_ssh_to([separate], site.network)
    site.cluster.kubectl("create", "configmap", "later")

    # The running etcd supplies the address, and the plan keeps it for an abort or a resume.
    interrupt_restore(root)
    assert not any(map(api_server_process, site.machines))
    succeed(root, "recover abort --yes")
    site.cluster.wait_for_api(separate.name)
    assert site.cluster.get_json("configmap", "later", node=separate.name)

    interrupt_restore(root)
    output = succeed(root, "recover resume")
    assert "a test pod ran" in output
    assert "not checked:" not in output
    assert "later" not in site.cluster.kubectl("get", "configmaps", node=separate.name)

    # The user lists the nodes, and has stopped a kubelet.
    nodes = f"--ssh-node {host.address} --ssh-node {separate.address}"
    assert "pod.etcd_missing" not in root.run(f"etcd-dr doctor {nodes}").stdout
    process = api_server_process(separate)
    separate.run("systemctl", "stop", "kubelet")
    output = succeed(root, f"{_RESTORE} {nodes}")
    assert "a test pod ran" in output
    assert "not checked:" not in output
    assert api_server_process(separate) not in ("", process)
    site.cluster.wait_until_pods_run()

    # A script still gets its restore if the machine rejects the login.
    (separate.disk / "root/.ssh/authorized_keys").unlink()
    output = succeed(root, _RESTORE)
    assert f"does not restart kube-apiserver on {separate.name} ({separate.address})" in output
    assert "the state of Kubernetes is unknown" in output
