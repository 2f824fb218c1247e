"""Every command of the README, as it is written and with its own values."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pexpect
import pytest

from etcd_dr import __version__
from real.kubeadm.cluster import KubeadmCluster
from real.kubeadm.machines import wait_for
from real.kubeadm.store import WeedBeside
from real.peers.kube_apiserver import KubeApiserver
from real.peers.local_cluster import EtcdBinaries
from real.peers.sshd import SshdProgram
from real.readme_room import HOME, Room, blocks, control_plane_node, why_not
from tools.image_archive import build_from_checkout
from tools.release import Release, make_chart

pytestmark = [pytest.mark.timeout(300), pytest.mark.skipif(bool(why_not()), reason=why_not())]

# One more block in the README needs a test here.
GET, LOOK, IN_KUBERNETES, ON_ONE_MACHINE, RECOVER = blocks()
_COMMAND = Path(sys.prefix) / "bin" / "etcd-dr"
_RELEASE = Release(__version__, commit="", committed_at=0, registry="ghcr.io/etcd-dr")
# This server is older than the chart asks for, and has no controllers: what the release consists of is given to it as it is.
_HELM = """\
case $1 in
  install) shift; {helm} template "$@" --no-hooks --kube-version 1.34 --set podDisruptionBudget.enabled=false > rendered.yaml
    kubectl apply --validate=false -f rendered.yaml ;;
  test) for _ in $(seq 100); do kubectl get --raw /apis/etcd-dr.io/v1alpha1 > /dev/null 2>&1 && exit; sleep 0.1; done ;;
esac"""


def printed(text: str) -> list[str]:
    """Return the lines without what differs from run to run: numbers, times, what is recommended, and the width of columns."""
    masked = re.sub(r"\d\w*([.:-]\w+)*( [kMG]?B\b)?| +<- recommended", "0", text)
    return [" ".join(line.split()) for line in masked.splitlines() if line.strip()]


def test_commands_work_as_they_stand(
    kube_etcd: EtcdBinaries, sshd_program: SshdProgram, stock_program: Callable[[str], Path]
) -> None:
    """On one node: get it, look at backups, protect the cluster from this machine, lose its data, and recover."""
    with control_plane_node(kube_etcd, sshd_program, zstd=stock_program("zstd")) as node:
        node.done(GET)

        lay_backups(node)
        watch, status = LOOK.splitlines()
        files, ways = map(printed, blocks(""))
        watched = node.run(watch)
        assert (watched.returncode, set(files) - set(printed(watched.stdout))) == (2, set())
        assert "intact: every page read" in node.done(status)

        node.done(ON_ONE_MACHINE)
        node.wait_for("an operator that has started", "grep -q '\"operator.started\"' /var/log/etcd-dr")

        damage_data(node)
        assess, run = RECOVER.splitlines()
        assessed = node.done(assess)
        assert set(ways) - set(printed(assessed)) == set(), assessed
        recover(node, run)
        assert "before" in node.done("etcdctl get /kept")


def lay_backups(node: Room) -> None:
    """Leave what a cron job has written whose disk became full two days ago."""
    for hours, name, spoil in ((52, "mon", ":"), (28, "tue", "truncate -s 9000"), (4, "wed", "truncate -s 0")):
        written = datetime.now(UTC) - timedelta(hours=hours)
        file = f"/var/backups/etcd/{name}.db"
        node.done(f"etcdctl snapshot save {file}; {spoil} {file}; touch -d {written:%Y-%m-%dT%H:%M:%SZ} {file}")


def damage_data(node: Room) -> None:
    """Cut etcd's database while its pod is away, and let it end in the kubelet's back-off: no look meets a start."""
    node.done("mv /etc/kubernetes/manifests/etcd.yaml .")
    node.wait_for("the end of etcd", 'test -z "$(crictl ps -q --name etcd)"')
    node.done("truncate -s 9000 /var/lib/etcd/member/snap/db; echo 600 > /var/lib/kubelet/back-off")
    node.done(": > /var/lib/kubelet/etcd.log; mv etcd.yaml /etc/kubernetes/manifests/")
    node.wait_for("its failure", 'test -s /var/lib/kubelet/etcd.log -a -z "$(crictl ps -q --name etcd)"')


def recover(node: Room, command: str) -> None:
    """Answer what the command asks, as a person does who takes what is proposed."""
    program, *words = node.command(command)
    with pexpect.spawn(program, words, encoding="utf-8", timeout=240) as child:
        for question, answer in (("Which way", "1"), ("Go on to the confirmation", ""), (r"to begin \((.+?)\)", None)):
            child.expect(question)
            child.sendline(child.match[1] if answer is None else answer)
        child.expect("is recovered and verified")
        child.expect(pexpect.EOF)
        assert child.wait() == 0


def test_kubernetes_takes_what_the_readme_installs(
    fresh_kube_apiserver: Callable[..., KubeApiserver], stock_program: Callable[[str], Path], tmp_path: Path
) -> None:
    """Secrets, chart and values are accepted as they are written, and `kubectl get` knows what it is asked for."""
    server = fresh_kube_apiserver()
    programs = {
        "ctr": ":",
        "kubectl": f'exec {stock_program("kubectl")} "$@"',
        "helm": _HELM.format(helm=stock_program("helm")),
        "etcd-dr": f'exec {_COMMAND} "$@"',
    }
    with Room(tmp_path, programs=programs) as room:
        make_chart(_RELEASE, room.file(HOME))
        pki = room.file("/etc/kubernetes/pki/etcd")
        pki.mkdir(parents=True)
        for name in ("ca.crt", "healthcheck-client.crt", "healthcheck-client.key"):
            (pki / name).write_text(name)
        shutil.copyfile(server.admin_kubeconfig, room.file("/etc/kubernetes/admin.conf"))

        said = room.done(IN_KUBERNETES)

        assert "deployment.apps/etcd-dr created" in said


@pytest.mark.matrix
@pytest.mark.timeout(1800)
def test_kubeadm_cluster_is_protected_by_the_readme(
    kubeadm_cluster: Callable[[int], KubeadmCluster], stock_program: Callable[[str], Path], tmp_path: Path
) -> None:
    """On a real node: the operator runs, and its first snapshot is seen as the README asks for it."""
    cluster = kubeadm_cluster(1)
    machine, network = cluster.machines["cp1"], cluster.network
    with WeedBeside(tmp_path, network) as store:
        store.make_bucket("company-backups")
        home, programs = machine.disk / "root", machine.disk / "opt" / "programs"
        programs.mkdir()
        shutil.copy(stock_program("helm"), programs / "stock-helm")
        key = subprocess.run([_COMMAND, "keygen", "--to", tmp_path / "key"], capture_output=True, text=True, check=True)
        for name, script in {
            "etcd-dr": f"echo {key.stdout}",  # the node has no Python
            "helm": f'[ $1 = test ] || set -- "$@" --set env.AWS_ENDPOINT_URL={store.endpoint}\nexec stock-helm "$@"',
        }.items():
            (programs / name).write_text(f"#!/bin/sh\n{script}\n")
            (programs / name).chmod(0o755)
        make_chart(_RELEASE, home)
        build_from_checkout(home / f"{_RELEASE.name}-image-amd64.tar", name=_RELEASE.image, environ=os.environ)

        machine.run("bash", "-euc", f"cd; PATH=/opt/programs:$PATH\n{IN_KUBERNETES}", seconds=300)

        ask = ("bash", "-c", f"{IN_KUBERNETES.splitlines()[0]}; {IN_KUBERNETES.splitlines()[-1]}")
        wait_for("the first snapshot", lambda: "consistent" in machine.run(*ask), seconds=60, every=1)
