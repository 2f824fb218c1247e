"""The `keys` commands against etcd in real pods, through a port-forward and without a configuration file."""

from __future__ import annotations

import shlex
import sys

import pytest

pytestmark = pytest.mark.timeout(1800)


def test_deleted_prefix_is_restored_and_the_printed_command_reverts_it(pods_set):
    etcd = pods_set(size=1)
    etcd.etcdctl("etcd-0", "put", "/routes/1", "upstream")
    etcd.etcdctl("etcd-0", "del", "--prefix", "/routes/")
    etcd.config.unlink()
    program = ["env", "-u", "ETCD_DR_CONFIG", f"{sys.prefix}/bin/etcd-dr"]
    flags = ["--statefulset", f"{etcd.namespace}/etcd", "--store", "./store", "--no-encryption", "--yes"]

    restore = etcd.run("keys", "restore", "--prefix", "/routes/", "--before-deletion", *flags, program=program)

    assert restore.returncode == 0, restore.stderr
    assert etcd.kubectl("exec", "etcd-0", "--", "etcdctl", "get", "/routes/1").split() == ["/routes/1", "upstream"]

    [command] = [line for line in restore.stdout.splitlines() if "etcd-dr keys undo" in line]
    undo = etcd.run(*shlex.split(command)[1:], "--yes", program=program)

    assert undo.returncode == 0, undo.stderr
    assert "kvs" not in etcd.etcdctl("etcd-0", "get", "/routes/1")
