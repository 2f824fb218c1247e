"""Builds command lines that use a real cluster and a directory store."""

from __future__ import annotations

from pathlib import Path

from builders.command_line import CommandLine, CommandResult
from fakes.polling import poll_until
from real.peers.local_cluster import LocalCluster
from real.slow_machine import LONG_ETCDCTL_TIMEOUTS


def etcdctl_environment(cluster: LocalCluster) -> dict[str, str]:
    """Return the variables with which etcdctl would reach this cluster."""
    tls = cluster.client_tls
    return {
        "ETCDCTL_ENDPOINTS": ",".join(cluster.endpoints),
        "ETCDCTL_CACERT": str(tls.ca),
        "ETCDCTL_CERT": str(tls.certificate),
        "ETCDCTL_KEY": str(tls.key),
    }


def long_timeout_environment(cluster: LocalCluster) -> dict[str, str]:
    return etcdctl_environment(cluster) | LONG_ETCDCTL_TIMEOUTS


def long_timeout_command_line(cluster: LocalCluster, directory: Path) -> CommandLine:
    return CommandLine(directory, {**command_line(cluster, directory).environment, **LONG_ETCDCTL_TIMEOUTS})


def command_line(cluster: LocalCluster, directory: Path) -> CommandLine:
    """Return a command line with etcdctl's environment, an empty store, and encryption off."""
    return CommandLine(
        directory,
        {
            **etcdctl_environment(cluster),
            "ETCD_DR_STORE": str(directory / "store"),
            "ETCD_DR_ENCRYPTION__ENABLED": "false",
        },
    )


def poll_health(cli: CommandLine, *arguments: str) -> CommandResult:
    """Poll `etcd-dr status health` until it succeeds. On a timeout, return the last result."""
    return poll_until(lambda: cli("health", *arguments), lambda result: result.status == 0)


def assert_fails_with(result: CommandResult, *, status: int, code: str) -> None:
    """Assert that a command failed with this error, with a hint and without a traceback."""
    assert result.status == status, result.err
    assert result.error["code"] == code
    assert result.error["next_step"]
    assert "Traceback" not in result.err
