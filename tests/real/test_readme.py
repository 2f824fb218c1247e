"""The commands of the README and of the systemd and kubeadm tutorials, as written.

test_restore_on_nodes.py runs them on real kubeadm nodes.
"""

from __future__ import annotations

import re
import shutil
import sys
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from etcd_dr import __version__
from real.kubeadm.user import answer_prompts
from real.peers.kube_apiserver import KubeApiserver
from real.peers.local_cluster import EtcdBinaries
from real.readme_sandbox import (
    CHECK_INSTALLATION,
    HOME,
    INSTALL,
    PROTECT_WITH_HELM,
    RESTORE,
    TEST_RECOVERY,
    TRY_IT,
    Sandbox,
    control_plane_node,
    damage_data,
    sandbox_skip_reason,
)
from real.tutorials import KUBEADM, SYSTEMD, missing_lines
from tools.release import Release, make_chart

pytestmark = [
    pytest.mark.suite("chart"),
    pytest.mark.timeout(900),
    pytest.mark.skipif(bool(sandbox_skip_reason()), reason=sandbox_skip_reason()),
]

_COMMAND = Path(sys.prefix) / "bin" / "etcd-dr"
_RELEASE = Release(__version__, commit="", committed_at=0, registry="registry.invalid/etcd-dr")
# This API server is older than the chart requires and has no controllers, so the rendered manifests are applied
# directly. `-a` tells the chart that the list of APIs is complete, and lacks those of the Prometheus operator.
_HELM = """\
case $1 in
  install) shift; {helm} template "$@" --no-hooks --kube-version 1.34 -a apps/v1/Deployment > rendered.yaml
    kubectl apply --validate=false -f rendered.yaml ;;
  test) for _ in $(seq 100); do kubectl get --raw /apis/etcd-dr.io/v1alpha1 > /dev/null 2>&1 && exit; sleep 0.1; done ;;
esac"""
_WATCH_OUTPUT = """\
CRITICAL: the newest good backup is 2 d 5 h old, and 2 newer files are unusable
TAKEN (UTC)       AGE  REVISION  KEYS  DATABASE  VERIFIED  FILE
2026-12-22 20:13   4h                            EMPTY     wed.db
2026-12-21 20:13  28h                            DAMAGED   tue.db
2026-12-20 20:13   2d        43    41    254 kB  intact    mon.db
"""
_KUBEADM_TUTORIAL_STEPS = (
    "create key",
    "create credentials secret",
    "write values",
    "install chart",
)
_HELM_INSTALLATIONS = {
    "readme": PROTECT_WITH_HELM + CHECK_INSTALLATION,
    "tutorial": "".join(KUBEADM.commands[name] for name in _KUBEADM_TUTORIAL_STEPS),
}


@pytest.mark.suite("integration")
def test_make_targets_exist() -> None:
    """`make demo` has its own test, and `make test` runs this one."""
    targets = [line.split()[1] for line in TRY_IT.splitlines()]

    assert targets == ["demo", "test"]
    for target in targets:
        assert re.search(rf"^{target}:", Path(__file__).parents[2].joinpath("Makefile").read_text(), re.MULTILINE)


@pytest.mark.suite("integration")
def test_documented_output_is_compared_without_its_variable_parts() -> None:
    documented = "snapshot  20261223T001242Z-97c6fead8130 ... consistent\nsize 463 kB\n"

    assert missing_lines(documented, "snapshot 20270101T000000Z-abcdefabcdef is consistent\nsize   1.2 MB") == []
    assert missing_lines(documented, "snapshot 20270101T000000Z-abcdefabcdef is intact") == documented.splitlines()


def test_commands_work_as_written(kube_etcd: EtcdBinaries, stock_program: Callable[[str], Path]) -> None:
    """On one node: follow the systemd tutorial, lose etcd's data, and restore it with the README's command."""
    with control_plane_node(kube_etcd, zstd=stock_program("zstd")) as node:

        def wait_for_snapshot():
            node.wait_for("the first scheduled snapshot", "etcd-dr snapshot list | grep -E 'consistent|restorable'")

        SYSTEMD.follow(node.succeed, before={"list snapshots": wait_for_snapshot})
        node.wait_for("the restart of the operator", "test $(grep -c '\"operator.started\"' /var/log/etcd-dr) = 2")

        # The README tells the user to keep only the store's URL, its credentials and the key.
        node.succeed('kill "$(cat /run/etcd-dr.pid)"; rm -rf /etc/etcd-dr')
        tested = node.succeed(TEST_RECOVERY)
        assert "This machine is ready to run a restore." in tested
        assert "recoverable now: yes\n" in tested

        damage_data(node)
        result = answer_prompts(node.command(RESTORE))

        assert result.status == 0, result.output
        assert result.prompts == ["plan"], result.output
        assert "before" in node.succeed("etcdctl get /kept")


def test_installed_archive_checks_existing_backups(
    kube_etcd: EtcdBinaries, stock_program: Callable[[str], Path]
) -> None:
    with control_plane_node(kube_etcd, zstd=stock_program("zstd")) as node:
        node.succeed(INSTALL)
        write_cron_backups(node)

        result = node.run("etcd-dr snapshot verify-external /var/backups/etcd")

        assert result.returncode == 2, result.stdout
        assert missing_lines(_WATCH_OUTPUT, result.stdout) == [], result.stdout
        assert "intact: all pages read" in node.succeed("etcd-dr snapshot status /var/backups/etcd/mon.db")


def write_cron_backups(node: Sandbox) -> None:
    """Write the files of a daily backup job whose disk became full two days ago."""

    def save(name: str, *, hours_ago: int, truncate_to: int | None = None) -> None:
        file = f"/var/backups/etcd/{name}"
        node.succeed(f"etcdctl snapshot save {file}")
        if truncate_to is not None:
            node.succeed(f"truncate -s {truncate_to} {file}")
        written_at = datetime.now(UTC) - timedelta(hours=hours_ago)
        node.succeed(f"touch -d {written_at:%Y-%m-%dT%H:%M:%SZ} {file}")

    save("mon.db", hours_ago=52)
    save("tue.db", hours_ago=28, truncate_to=9000)
    save("wed.db", hours_ago=4, truncate_to=0)


@pytest.mark.parametrize("page", _HELM_INSTALLATIONS)
def test_kubernetes_accepts_the_documented_installation(
    fresh_kube_apiserver: Callable[..., KubeApiserver], stock_program: Callable[[str], Path], tmp_path: Path, page: str
) -> None:
    """The API server accepts the Secrets and the rendered chart, and `kubectl get` recognizes the resource type."""
    server = fresh_kube_apiserver()
    programs = {
        "ctr": ":",
        "kubectl": f'exec {stock_program("kubectl")} "$@"',
        "helm": _HELM.format(helm=stock_program("helm")),
        "etcd-dr": f'exec {_COMMAND} "$@"',
    }
    with Sandbox(tmp_path, programs=programs) as sandbox:
        make_chart(_RELEASE, sandbox.file(HOME))
        pki = sandbox.file("/etc/kubernetes/pki/etcd")
        pki.mkdir(parents=True)
        for name in ("ca.crt", "healthcheck-client.crt", "healthcheck-client.key"):
            (pki / name).write_text(name)
        shutil.copyfile(server.admin_kubeconfig, sandbox.file("/etc/kubernetes/admin.conf"))

        output = sandbox.succeed(_HELM_INSTALLATIONS[page])

        assert "deployment.apps/etcd-dr created" in output
