"""The requirements of the kubeadm test nodes, and the result of a run on a machine that does not meet them."""

from __future__ import annotations

import os
import sys
from pathlib import Path

import pytest

from real.kubeadm import fixtures
from tools import kubeadm


@pytest.fixture
def ordinary_user(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "geteuid", lambda: 1000)


@pytest.mark.usefixtures("ordinary_user")
@pytest.mark.parametrize(("required", "outcome"), [("", pytest.skip.Exception), ("1", pytest.fail.Exception)])
def test_unavailable_nodes_fail_a_test_only_if_they_are_required(
    monkeypatch: pytest.MonkeyPatch, required: str, outcome: type[BaseException]
) -> None:
    monkeypatch.setenv("ETCD_DR_TEST_REQUIRE_NODES", required)

    with pytest.raises((pytest.skip.Exception, pytest.fail.Exception), match="require root") as raised:
        fixtures.require_kubeadm_assets()

    assert raised.type is outcome


@pytest.mark.usefixtures("ordinary_user")
@pytest.mark.parametrize(("required", "exit_status"), [("", 0), ("1", 1)])
def test_unavailable_nodes_fail_the_optional_build_only_if_they_are_required(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], required: str, exit_status: int
) -> None:
    monkeypatch.setenv("ETCD_DR_TEST_REQUIRE_NODES", required)
    monkeypatch.setattr(sys, "argv", ["tools.kubeadm", "--if-supported"])

    assert kubeadm.main() == exit_status
    assert "require root" in capsys.readouterr().err


def test_accepts_cgroup_v1(tmp_path: Path) -> None:
    (tmp_path / "memory").mkdir()

    assert kubeadm.missing_cgroup_requirement(tmp_path) == ""


def test_accepts_cgroup_v2(tmp_path: Path) -> None:
    (tmp_path / "cgroup.controllers").write_text("cpuset cpu io memory pids\n")

    assert kubeadm.missing_cgroup_requirement(tmp_path) == ""


def test_lists_the_missing_cgroup_v2_controllers(tmp_path: Path) -> None:
    (tmp_path / "cgroup.controllers").write_text("cpuset pids\n")

    assert kubeadm.missing_cgroup_requirement(tmp_path).endswith(": cpu, memory")


def test_rejects_a_machine_without_cgroups(tmp_path: Path) -> None:
    assert "writable cgroups" in kubeadm.missing_cgroup_requirement(tmp_path)
