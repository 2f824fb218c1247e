"""The commands that the operator suggests. real/test_printed_commands.py runs them."""

from __future__ import annotations

import shlex
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from etcd_dr.cli.operator_hints import DEPLOYMENT_VARIABLE, OperatorHints
from etcd_dr.config.layers import resolve_all
from etcd_dr.config.model import Config
from etcd_dr.config.stores.argument import parse_store_url
from etcd_dr.hints import ShellCommand, hint, hint_commands
from etcd_dr.operator.hints import is_pod_reachable
from etcd_dr.ports.operator import LeadershipMode
from fakes.page_situations import SITUATIONS, healthy_cluster, quorum_lost

S3 = {"bucket": "backups", "region": "eu-1", "endpoint": "https://s3.example.com"}
STORE = "--store 's3://backups/etcd?region=eu-1&endpoint=https://s3.example.com'"
IDENTITY = "--identity /PATH/TO/etcd-dr.key"
IN_POD = "kubectl -n kube-system exec -it deployment/etcd-dr -- etcd-dr"
CONFIG_FILE = Path("/etc/etcd-dr/etcd-dr.yaml")


def operator_hints(*, is_in_pod: bool = True, store: dict[str, Any] | None = None, **cluster: Any) -> OperatorHints:
    main = store or {"s3": S3 | {"credentials_file": "/etc/etcd-dr/store/credentials"}}
    config = Config.model_validate(
        {
            "clusters": [{"name": "prod", "store": "main", "etcd": {"kubeadm": True}, **cluster}],
            "stores": [{"name": "main", "prefix": "etcd", **main}, {"name": "nas", "directory": {"path": "/nas"}}],
            "encryption": {"recipients": ["age1public"]},
        }
    )
    environment = {DEPLOYMENT_VARIABLE: "kube-system/etcd-dr"} if is_in_pod else {}
    return OperatorHints(resolve_all(config), config_file=CONFIG_FILE, environment=environment)


def complete(hints: OperatorHints, command: str) -> str:
    [completed] = hint_commands(hints.complete(hint("Run:", ShellCommand(command)), "prod"))
    return completed


@pytest.mark.parametrize(
    ("command", "expected"),
    [
        ("etcd-dr restore", f"etcd-dr restore --cluster prod {STORE} {IDENTITY}"),
        ("etcd-dr drill run --identity KEYFILE", f"etcd-dr drill run --cluster prod {STORE} {IDENTITY}"),
        ("etcd-dr recover status ID", f"etcd-dr recover status --cluster prod {STORE} ID"),
        ("etcd-dr docs outage", "etcd-dr docs outage"),
        ("journalctl -u etcd-dr -n 50", "journalctl -u etcd-dr -n 50"),
        ("etcd-dr snapshot save", f"{IN_POD} snapshot save --cluster prod"),
        ("etcd-dr snapshot copy --to nas", f"{IN_POD} snapshot copy --cluster prod --to nas"),
        ("etcd-dr snapshot list --store nas", f"{IN_POD} snapshot list --cluster prod --store nas"),
        (
            "etcd-dr snapshot save --from-data-dir",
            f"etcd-dr snapshot save --cluster prod {STORE} --recipient age1public --from-data-dir",
        ),
        (
            "etcd-dr snapshot save && etcd-dr doctor",
            f"{IN_POD} snapshot save --cluster prod && etcd-dr doctor --cluster prod {STORE}",
        ),
    ],
)
def test_commands_of_an_operator_in_a_pod(command: str, expected: str) -> None:
    assert complete(operator_hints(), command) == expected


def test_a_command_in_a_sentence_is_completed_only_if_it_is_to_be_run() -> None:
    completed = operator_hints().complete("Run `etcd-dr doctor`, because `etcd-dr restore` failed.", "prod")

    assert completed == f"Run `etcd-dr doctor --cluster prod {STORE}`, because `etcd-dr restore` failed."


@pytest.mark.parametrize(("is_in_pod", "file"), [(True, "/PATH/TO/values.yaml"), (False, CONFIG_FILE)])
def test_a_cluster_with_copies_needs_its_configuration(is_in_pod: bool, file: object) -> None:
    hints = operator_hints(is_in_pod=is_in_pod, copies=[{"store": "nas"}])

    assert complete(hints, "etcd-dr restore") == f"etcd-dr restore --config {file} --cluster prod {IDENTITY}"


@pytest.mark.parametrize(
    ("cluster", "options"),
    [
        ({"talos": {"nodes": ["10.0.0.1"]}}, "--talosconfig /PATH/TO/talosconfig --talos-nodes 10.0.0.1"),
        ({"control_plane": {"platform": "pods", "pods": {"statefulset": "db/etcd"}}}, "--statefulset db/etcd"),
    ],
)
def test_members_that_cannot_be_detected_are_specified(cluster: dict[str, Any], options: str) -> None:
    hints = operator_hints(etcd=None, **cluster)

    assert options in complete(hints, "etcd-dr restore")


@pytest.mark.parametrize(
    ("kind", "settings", "credentials"),
    [
        ("s3", S3 | {"checksums": "md5", "object_lock_mode": "GOVERNANCE", "object_lock_for": "30d"}, "profile"),
        ("s3", S3 | {"ca_file": "/etc/ca.pem", "path_style": False}, "credentials_file"),
        ("azure", {"container": "backups", "account": "company"}, "sas_token_file"),
        ("gcs", {"bucket": "backups"}, "credentials_file"),
    ],
)
def test_the_store_url_has_every_setting_except_the_credentials(
    kind: str, settings: dict[str, Any], credentials: str
) -> None:
    hints = operator_hints(is_in_pod=False, store={kind: settings | {credentials: "/secret"}})

    store = parse_store_url(shlex.split(complete(hints, "etcd-dr snapshot list"))[-1])

    assert store.prefix == "etcd"
    assert store.settings == type(store.settings).model_validate(settings)


@pytest.mark.parametrize(
    ("command", "options"),
    [
        ("snapshot save", f"--cluster prod {STORE} --recipient age1public"),
        ("snapshot unpin", f"--cluster prod {STORE}"),
        ("snapshot prune", "--config /PATH/TO/values.yaml --cluster prod"),
        ("config check", "--config /PATH/TO/values.yaml"),
    ],
)
def test_commands_do_not_need_an_unreachable_pod(command: str, options: str) -> None:
    hints = operator_hints().with_pod_check(lambda cluster: False)

    assert complete(hints, f"etcd-dr {command}") == f"etcd-dr {command} {options}"


def test_a_snapshot_of_talos_uses_the_readers_talosconfig() -> None:
    command = complete(operator_hints(etcd=None, talos={"nodes": ["10.0.0.1"]}), "etcd-dr snapshot save")

    assert command.startswith("etcd-dr snapshot save --cluster prod --talosconfig /PATH/TO/talosconfig ")
    assert "--recipient age1public" in command


@pytest.mark.parametrize(
    ("situation", "expected"),
    [
        ("healthy", True),
        ("one member down", True),
        ("store unreachable", True),
        ("after a restore", True),
        ("quorum lost", False),
        ("all members down", False),
        ("during a restore", False),
    ],
)
def test_pod_is_reachable_while_etcd_serves_kubernetes(situation: str, expected: bool) -> None:
    assert is_pod_reachable(SITUATIONS[situation](), LeadershipMode.LEASES) == expected


def test_pod_is_unreachable_in_survival_mode() -> None:
    assert not is_pod_reachable(healthy_cluster(), LeadershipMode.SURVIVAL)


def test_pod_is_reachable_during_the_outage_of_a_statefulset() -> None:
    state = quorum_lost()

    assert is_pod_reachable(replace(state, terms=replace(state.terms, platform="pods")), LeadershipMode.LEASES)
