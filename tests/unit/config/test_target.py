"""Tests how flags, environment variables and the configuration file determine the target of a command.

Flags override variables, and variables override the file. The ETCDCTL_* variables are an exception: they apply only if
the file does not configure the connection.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import replace
from datetime import timedelta
from pathlib import Path

import pytest

from etcd_dr.config.connections import NodeSection
from etcd_dr.config.layers import resolve_encryption, resolve_target
from etcd_dr.config.load import parse_config
from etcd_dr.config.model import Config
from etcd_dr.config.node_flags import with_new_nodes
from etcd_dr.config.target import Target
from etcd_dr.errors import ConfigError, EtcdDrError, UsageError
from etcd_dr.wiring.platforms import advice_platform, platform_wiring
from etcd_dr.workflows.recovery.steps.execution import RecoveryLimits
from etcd_dr.workflows.talos.limits import TALOS_LIMITS

ETCD = "etcd: {endpoints: [https://m1:1], cacert: /ca}"
ONE_CLUSTER = f"""
clusters:
  - {{name: prod, store: here, {ETCD}, labels: {{site: a}}}}
stores: [{{name: here, directory: {{path: /var/backups}}}}, {{name: own, directory: {{path: /b}}}}]
encryption: {{recipients: [age1file], identity_files: [/keys/file]}}
"""
TWO_CLUSTERS = ONE_CLUSTER.replace(
    "stores:", "  - {name: lab, store: here, etcd: {endpoints: [http://10.9.9.9:2379]}}\nstores:"
)
INSECURE_CLUSTER = ONE_CLUSTER.replace(
    "cacert: /ca", "insecure_skip_tls_verify: true, username: root, password_file: /p"
)
TALOS_CLUSTER = ONE_CLUSTER.replace(ETCD, "talos: {nodes: [10.0.0.1]}")
PODS_CLUSTER = TWO_CLUSTERS.replace(ETCD, "control_plane: {platform: pods, pods: {statefulset: a/e}}")
TLS_VARIABLES = {"ETCDCTL_CACERT": "/ca", "ETCDCTL_CERT": "/c", "ETCDCTL_KEY": "/k"}
TIMEOUT_AND_INSECURE_VARIABLES = {
    "ETCDCTL_DIAL_TIMEOUT": "1s",
    "ETCDCTL_COMMAND_TIMEOUT": "1m30s",
    "ETCDCTL_INSECURE_SKIP_TLS_VERIFY": "True",
}
TIMEOUT_AND_INSECURE_FLAGS = {"command_timeout": "8s", "insecure_skip_tls_verify": True}


def config(text: str) -> Config:
    return parse_config(text, {}, subject="etcd-dr.yaml")


def resolve(
    file: str | None = None, *, flags: dict[str, object] | None = None, environment: dict[str, str] | None = None
) -> Target:
    """Resolve the target, and check that its repr does not reveal the password."""
    target = resolve_target(config(file) if file else None, flags or {}, environment or {})
    assert "hunter2" not in repr(target)
    return target


def test_selects_the_only_cluster_by_default() -> None:
    target = resolve(ONE_CLUSTER)

    assert target.name == "prod"
    assert target.require_etcd().endpoints == ("https://m1:1",)
    assert target.labels == {"site": "a"}


def test_flag_selects_a_cluster() -> None:
    target = resolve(TWO_CLUSTERS, flags={"cluster": "lab"})

    assert target.name == "lab"


def test_variable_selects_a_cluster() -> None:
    target = resolve(TWO_CLUSTERS, environment={"ETCD_DR_CLUSTER": "lab"})

    assert target.name == "lab"


def test_cluster_flag_overrides_the_variable() -> None:
    target = resolve(TWO_CLUSTERS, flags={"cluster": "prod"}, environment={"ETCD_DR_CLUSTER": "lab"})

    assert target.name == "prod"


def test_accepts_an_unconfigured_cluster_in_another_store() -> None:
    target = resolve(ONE_CLUSTER, flags={"cluster": "gone", "store": "/mnt/rescue"})

    assert target.name == "gone"
    assert target.etcd is None


def test_statefulset_flag_does_not_select_the_only_cluster() -> None:
    target = resolve(ONE_CLUSTER, flags={"statefulset": "a/e"}, environment={"ETCDCTL_ENDPOINTS": "h:1"})

    assert target.name is None
    assert target.require_etcd().endpoints == ()


def test_statefulset_flag_applies_to_an_explicitly_selected_cluster() -> None:
    target = resolve(ONE_CLUSTER, flags={"statefulset": "a/e", "cluster": "prod"})

    assert target.require_etcd().endpoints == ("https://m1:1",)
    assert target.etcd.pods.model_dump(exclude_unset=True) == {"statefulset": "a/e"}


def test_statefulset_selects_the_cluster_that_is_configured_with_it() -> None:
    target = resolve(PODS_CLUSTER, environment={"ETCD_DR_STATEFULSET": "a/e", "ETCD_DR_PODS_IMAGE": "i"})

    assert target.name == "prod"
    assert target.etcd.pods.model_dump(exclude_unset=True) == {"statefulset": "a/e", "image": "i"}


def test_flags_override_the_settings_of_a_statefulset() -> None:
    target = resolve(PODS_CLUSTER, flags={"cluster": "prod", "cacert": "/x", "pods_context": "c"})

    assert target.etcd.cacert == Path("/x")
    assert target.etcd.cert is None
    assert target.etcd.key is None
    assert target.etcd.pods.model_dump(exclude_unset=True) == {"statefulset": "a/e", "context": "c"}


def test_talos_section_is_sufficient_and_sets_the_platform() -> None:
    target = resolve(
        TALOS_CLUSTER.replace("[10.0.0.1]", "'10.0.0.2, 10.0.0.3'"), environment={"ETCDCTL_ENDPOINTS": "h:1"}
    )

    assert target.platform == "talos"
    assert target.etcd is None
    assert target.require_talos().model_dump(mode="json", exclude_unset=True) == {"nodes": ["10.0.0.2", "10.0.0.3"]}


def test_flags_override_individual_talos_settings() -> None:
    target = resolve(TALOS_CLUSTER.replace("{nodes", "{context: c, nodes"), flags={"talos_nodes": "h"})

    assert target.require_talos().model_dump(mode="json", exclude_unset=True) == {"context": "c", "nodes": ["h"]}


def test_talosconfig_flag_overrides_etcdctl_endpoints() -> None:
    target = resolve(flags={"talosconfig": "/t"}, environment={"ETCDCTL_ENDPOINTS": "h:1"})

    assert target.require_talos().model_dump(mode="json", exclude_unset=True) == {"config_file": "/t"}
    assert target.etcd is None


def test_talosconfig_variable_applies_if_nothing_else_is_configured() -> None:
    target = resolve(environment={"TALOSCONFIG": "/t"})

    assert target.require_talos().model_dump(mode="json", exclude_unset=True) == {"config_file": "/t"}


def test_endpoints_flag_overrides_the_talosconfig_variable() -> None:
    target = resolve(flags={"endpoints": "h:1"}, environment={"TALOSCONFIG": "/t"})

    assert target.talos is None


def test_talosconfig_variable_does_not_redirect_a_recovery_from_the_configured_nodes() -> None:
    cluster = "external_backups: {store: own}, control_plane: {platform: static-pod, nodes: [{name: cp1}]}"

    target = resolve(ONE_CLUSTER.replace(ETCD, cluster), environment={"TALOSCONFIG": "/t"})

    assert target.platform == "static-pod"


def test_talosconfig_flag_is_rejected_for_a_configured_statefulset() -> None:
    """The StatefulSet can run on Talos, whose own etcd a recovery must not replace."""
    file = ONE_CLUSTER.replace(ETCD, "control_plane: {platform: pods, pods: {statefulset: db/etcd}}")

    with pytest.raises(UsageError, match="runs in a StatefulSet"):
        resolve(file, flags={"talosconfig": "/t"})


def test_new_machines_are_rejected_with_the_name_of_the_distribution() -> None:
    target = resolve(ONE_CLUSTER.replace(ETCD, SYSTEMD + ", systemd: {unit: k3s.service}}"))

    with pytest.raises(UsageError, match="platform k3s"):
        with_new_nodes(target, [NodeSection(name="cp9")])


def test_empty_cluster_name_is_ignored() -> None:
    target = resolve(flags={"cluster": ""})

    assert target.name is None


def test_flags_override_individual_settings_of_the_file() -> None:
    target = resolve(ONE_CLUSTER, flags={"cert": "/c", "key": "/k", "store": "/usb"})

    assert target.etcd.cacert == Path("/ca")
    assert target.etcd.cert == Path("/c")
    assert target.etcd.key == Path("/k")
    assert target.require_store().directory.path == Path("/usb")


def test_configured_ca_implies_https() -> None:
    target = resolve(ONE_CLUSTER, flags={"endpoints": "h:1"})

    assert target.require_etcd().endpoints == ("https://h:1",)
    assert target.etcd.cacert == Path("/ca")
    assert target.etcd.cert is None
    assert target.etcd.key is None


def test_etcdctl_variables_do_not_override_the_file() -> None:
    target = resolve(ONE_CLUSTER, environment={"ETCDCTL_ENDPOINTS": "h:1", "ETCDCTL_CACERT": "/x"})

    assert target.require_etcd().endpoints == ("https://m1:1",)
    assert target.etcd.cacert == Path("/ca")
    assert target.etcd.cert is None
    assert target.etcd.key is None


def test_etcdctl_variables_are_sufficient_without_a_file() -> None:
    target = resolve(environment={**TLS_VARIABLES, "ETCDCTL_ENDPOINTS": "a:1,b:1", "ETCDCTL_USER": "root:hunter2"})

    assert target.require_etcd().endpoints == ("https://a:1", "https://b:1")


def test_reads_credentials_and_the_store_from_variables() -> None:
    target = resolve(environment={"ETCDCTL_ENDPOINTS": "a:1", "ETCDCTL_USER": "root:hunter2", "ETCD_DR_STORE": "/s"})

    assert target.etcd.username == "root"
    assert target.password == "hunter2"
    assert target.require_store().directory.path == Path("/s")


def test_uses_http_and_default_timeouts_if_only_endpoints_are_specified() -> None:
    target = resolve(flags={"endpoints": "h:1"})

    assert target.require_etcd().endpoints == ("http://h:1",)
    assert target.require_etcd().dial_timeout == timedelta(seconds=3)
    assert target.require_etcd().request_timeout == timedelta(seconds=5)
    assert target.health.timeout == timedelta(seconds=3)


def test_endpoints_flag_keeps_the_tls_variables() -> None:
    target = resolve(flags={"endpoints": "h:1"}, environment={**TLS_VARIABLES, "ETCDCTL_KEY": "/k\r"})

    assert target.require_etcd().endpoints == ("https://h:1",)
    assert target.etcd.cacert == Path("/ca")
    assert target.etcd.cert == Path("/c")
    assert target.etcd.key == Path("/k")


def test_endpoints_flag_keeps_the_user_variable() -> None:
    target = resolve(flags={"endpoints": "h:1"}, environment={"ETCDCTL_USER": "root:hunter2"})

    assert target.etcd.username == "root"
    assert target.password == "hunter2"


def test_endpoints_flag_overrides_the_variable() -> None:
    target = resolve(flags={"endpoints": "https://h:1"}, environment={"ETCDCTL_ENDPOINTS": "https://m1:1"})

    assert target.require_etcd().endpoints == ("https://h:1",)


def test_user_flag_discards_the_password_of_another_user() -> None:
    target = resolve(flags={"endpoints": "h:1", "user": "reader"}, environment={"ETCDCTL_USER": "root:hunter2"})

    assert target.etcd.username == "reader"
    assert target.password is None


def test_password_variable_applies_to_the_user_flag() -> None:
    target = resolve(flags={"endpoints": "h:1", "user": "reader"}, environment={"ETCDCTL_PASSWORD": "hunter2"})

    assert target.etcd.username == "reader"
    assert target.password == "hunter2"


def test_password_variable_is_ignored_without_a_user() -> None:
    target = resolve(flags={"endpoints": "h:1"}, environment={"ETCDCTL_PASSWORD": "hunter2"})

    assert target.etcd.username is None
    assert target.password is None


def test_reads_timeouts_from_variables() -> None:
    target = resolve(environment={**TIMEOUT_AND_INSECURE_VARIABLES, "ETCDCTL_ENDPOINTS": "h:1"})

    assert target.require_etcd().dial_timeout == timedelta(seconds=1)
    assert target.require_etcd().request_timeout == timedelta(seconds=90)
    assert target.health.timeout == timedelta(seconds=90)


def test_combines_timeouts_from_flags_and_variables() -> None:
    target = resolve(flags={"endpoints": "h:1", "command_timeout": "2s"}, environment=TIMEOUT_AND_INSECURE_VARIABLES)

    assert target.require_etcd().dial_timeout == timedelta(seconds=1)
    assert target.require_etcd().request_timeout == timedelta(seconds=2)
    assert target.health.timeout == timedelta(seconds=2)
    assert target.require_etcd().endpoints == ("https://h:1",)


def test_request_timeouts_are_at_least_the_dial_timeout() -> None:
    target = resolve(flags={"endpoints": "h:1", "dial_timeout": "20s"})

    assert target.require_etcd().dial_timeout == timedelta(seconds=20)
    assert target.require_etcd().request_timeout == timedelta(seconds=20)
    assert target.health.timeout == timedelta(seconds=20)


def test_timeout_and_insecure_flags_override_the_file() -> None:
    target = resolve(ONE_CLUSTER, flags=TIMEOUT_AND_INSECURE_FLAGS)

    assert target.require_etcd().dial_timeout == timedelta(seconds=3)
    assert target.require_etcd().request_timeout == timedelta(seconds=8)
    assert target.health.timeout == timedelta(seconds=8)
    assert target.etcd.insecure_skip_tls_verify is True


def test_timeout_and_insecure_variables_do_not_override_the_file() -> None:
    target = resolve(ONE_CLUSTER, environment={**TIMEOUT_AND_INSECURE_VARIABLES, "ETCDCTL_DIAL_TIMEOUT": "soon"})

    assert target.require_etcd().dial_timeout == timedelta(seconds=3)
    assert target.require_etcd().request_timeout == timedelta(seconds=5)
    assert target.health.timeout == timedelta(seconds=3)
    assert target.etcd.insecure_skip_tls_verify is False


@pytest.mark.parametrize(
    ("file", "flags", "environment", "patterns"),
    [
        pytest.param(
            None,
            {"endpoints": "h:1"},
            {**TLS_VARIABLES, "ETCDCTL_USER": "root:hunter2"},
            [],
            id="all variables are used",
        ),
        pytest.param(
            None,
            {"endpoints": "h:1"},
            {"ETCDCTL_ENDPOINTS": "m1:1", "ETCDCTL_CACERT": "/ca"},
            ["_ENDPOINTS.*ETCDCTL_CACERT"],
            id="certificates may belong to other endpoints",
        ),
        pytest.param(
            None,
            {"endpoints": "h:1"},
            {"ETCDCTL_ENDPOINTS": "m1:1", "ETCDCTL_CACERT": "/ca", "ETCDCTL_OTHER": "x"},
            ["_ENDPOINTS", "ETCDCTL_OTHER"],
            id="unknown variable",
        ),
        pytest.param(
            ONE_CLUSTER,
            {},
            {"ETCDCTL_ENDPOINTS": "h:1", "ETCDCTL_CACERT": "/ca", "ETCDCTL_USER": "root:hunter2"},
            ["ETCDCTL_ENDPOINTS, ETCDCTL_USER"],
            id="file overrides variables",
        ),
        pytest.param(
            ONE_CLUSTER, {}, {"ETCDCTL_ENDPOINTS": "h:1"}, ["https://m1:1"], id="note shows the effective endpoint"
        ),
        pytest.param(
            ONE_CLUSTER, {}, {"ETCDCTL_ENDPOINTS": "m1:1", "ETCDCTL_CACERT": "/ca"}, [], id="variables match the file"
        ),
        pytest.param(ONE_CLUSTER, {"endpoints": "m1:1"}, {}, [], id="endpoint is in the file"),
        pytest.param(ONE_CLUSTER, {"endpoints": "h:1"}, {}, ["cacert"], id="endpoint is not in the file"),
        pytest.param(
            None,
            {"endpoints": "h:1"},
            TIMEOUT_AND_INSECURE_VARIABLES,
            ["^TLS certificate verification is disabled"],
            id="variable disables verification",
        ),
        pytest.param(
            ONE_CLUSTER,
            TIMEOUT_AND_INSECURE_FLAGS,
            {"ETCDCTL_DIAL_TIMEOUT": "3000ms", "ETCDCTL_INSECURE_SKIP_TLS_VERIFY": "false"},
            ["^TLS certificate verification is disabled"],
            id="flag disables verification",
        ),
        pytest.param(INSECURE_CLUSTER, {}, {}, ["password"], id="file disables verification and has a password"),
        pytest.param(
            ONE_CLUSTER,
            {},
            {**TIMEOUT_AND_INSECURE_VARIABLES, "ETCDCTL_DIAL_TIMEOUT": "soon"},
            ["(?=.*_DIAL_)(?=.*_COMMAND_)(?=.*_INSECURE_)"],
            id="file overrides timeout variables",
        ),
        pytest.param(
            TALOS_CLUSTER,
            TIMEOUT_AND_INSECURE_FLAGS,
            {},
            ["--insecure-skip-tls-verify"],
            id="Talos always verifies certificates",
        ),
    ],
)
def test_notes_report_ignored_settings_and_disabled_tls_verification(
    file: str | None, flags: dict[str, object], environment: dict[str, str], patterns: list[str]
) -> None:
    target = resolve(file, flags=flags, environment=environment)

    for pattern, note in zip(patterns, target.etcd_notes, strict=True):
        assert re.search(pattern, note)
        assert "hunter2" not in note


def test_command_timeout_applies_to_talos() -> None:
    target = resolve(TALOS_CLUSTER, flags=TIMEOUT_AND_INSECURE_FLAGS)

    assert target.require_talos().request_timeout.total_seconds() == target.health.timeout.total_seconds() == 8


def test_configured_timeouts_extend_but_never_shorten_recovery_deadlines() -> None:
    """Slow networks and firmware need more time, but a short health check timeout must not abort a recovery."""
    slow = "talos: {nodes: 10.0.0.2, request_timeout: 40s, reboot_timeout: 1h}, snapshot: {stall_timeout: 3m}"
    fast = "talos: {nodes: 10.0.0.2, request_timeout: 1s}"

    def limits(cluster: str) -> RecoveryLimits:
        target = resolve(ONE_CLUSTER.replace(ETCD, cluster))
        return replace(platform_wiring(target.platform).recovery_limits(target), snapshot=TALOS_LIMITS.snapshot)

    deadlines = {"call_deadline": 40, "change_deadline": 120, "reboot_deadline": 3600, "stall_deadline": 180}
    assert limits(slow) == replace(TALOS_LIMITS, **deadlines)
    assert limits(fast) == TALOS_LIMITS


def assert_hides_password(error: EtcdDrError) -> None:
    assert "hunter2" not in f"{error} {error.next_step} {error.context}"


@pytest.mark.parametrize(
    ("file", "flags", "pattern"),
    [
        pytest.param(TWO_CLUSTERS, {}, "2 clusters: prod, lab", id="several clusters and none selected"),
        pytest.param(ONE_CLUSTER, {"cluster": "prdo"}, "no such cluster in the configuration", id="unknown cluster"),
        pytest.param(
            None, {"endpoints": "https://fd00:10::5:2379"}, r"https://\[fd00:10::5\]:2379", id="IPv6 without brackets"
        ),
        pytest.param(
            None, {"endpoints": "fd00:10::5:2379"}, r"http://\[fd00:10::5\]:2379", id="IPv6 without brackets or scheme"
        ),
        pytest.param(None, {"endpoints": "::1:2379"}, r"http://\[::1\]:2379", id="IPv6 loopback without brackets"),
        pytest.param(
            None,
            {"endpoints": "https://fd00:1:2:3:4:5:6:7"},
            r"//\[fd00:1:2:3:4:5:6:7\]:PORT",
            id="IPv6 without brackets or port",
        ),
        pytest.param(None, {"statefulset": "a/b/c"}, "NAMESPACE/NAME", id="invalid StatefulSet name"),
        pytest.param(
            None, {"statefulset": "a/e", "talos_context": "c"}, "only to Talos", id="Talos context with a StatefulSet"
        ),
        pytest.param(None, {"store": "ftp://x"}, None, id="invalid store"),
        pytest.param(None, {"endpoints": "nonsense:x:y"}, None, id="invalid endpoint"),
        pytest.param(None, {"endpoints": ","}, None, id="empty endpoint list"),
        pytest.param(None, {"endpoints": "h:1", "cert": "/c"}, None, id="certificate without a key"),
        pytest.param(None, {"user": "root:hunter2"}, None, id="password visible in the process list"),
    ],
)
def test_invalid_flag_is_a_usage_error(file: str | None, flags: dict[str, object], pattern: str | None) -> None:
    with pytest.raises(UsageError, match=pattern) as raised:
        resolve(file, flags=flags)

    assert_hides_password(raised.value)


@pytest.mark.parametrize(
    ("file", "flags", "environment", "pattern"),
    [
        pytest.param(
            PODS_CLUSTER,
            {"cluster": "prod"},
            {"ETCD_DR_STATEFULSET": "b/e"},
            "is already configured with the StatefulSet a/e",
            id="cluster has another StatefulSet",
        ),
        pytest.param(
            ONE_CLUSTER.replace("endpoints: [https://m1:1], ", ""),
            {},
            {},
            "endpoints is required",
            id="neither endpoints nor a StatefulSet",
        ),
        pytest.param(None, {}, {"ETCD_DR_STORE": "ftp://x"}, None, id="invalid store"),
        pytest.param(None, {}, {"ETCDCTL_ENDPOINTS": "nonsense:x:y"}, None, id="invalid endpoint"),
        pytest.param(
            None, {}, {"ETCDCTL_ENDPOINTS": "h:1", "ETCDCTL_PASSWORD": "x"}, None, id="password without a user"
        ),
        pytest.param(None, {}, {"ETCDCTL_USER": "root:a", "ETCDCTL_PASSWORD": "b"}, "ETCDCTL_USER", id="two passwords"),
        pytest.param(
            None,
            {},
            {"ETCDCTL_ENDPOINTS": "h:1", "ETCDCTL_DIAL_TIMEOUT": "5"},
            "^ETCDCTL_DIAL_TIMEOUT: ",
            id="timeout without a unit",
        ),
        pytest.param(
            None,
            {},
            {"ETCDCTL_ENDPOINTS": "h:1", "ETCDCTL_INSECURE_SKIP_TLS_VERIFY": "maybe"},
            "^ETCDCTL_INSECURE_SKIP",
            id="invalid boolean",
        ),
    ],
)
def test_invalid_variable_or_file_is_a_configuration_error(
    file: str | None, flags: dict[str, object], environment: dict[str, str], pattern: str | None
) -> None:
    with pytest.raises(ConfigError, match=pattern) as raised:
        resolve(file, flags=flags, environment=environment)

    assert_hides_password(raised.value)


@pytest.mark.parametrize("name", ["Prod", "a/b", "..", "x" * 64])
def test_rejects_an_invalid_cluster_name(name: str) -> None:
    with pytest.raises(UsageError, match="a cluster name must"):
        resolve(flags={"cluster": name})


@pytest.mark.parametrize("timeout", ["5", "soon", "", "-5s", "0s", "25h", "99999999999999h", "1e3s"])
def test_rejects_an_invalid_dial_timeout(timeout: str) -> None:
    with pytest.raises(UsageError, match=r"--dial-timeout: .*(use a value such as|too long)"):
        resolve(flags={"dial_timeout": timeout})


@pytest.mark.parametrize(
    ("require", "message", "suggestions"),
    [
        pytest.param(Target.require_etcd, "no etcd endpoints", ["--endpoints"], id="etcd"),
        pytest.param(Target.require_talos, "Talos", ["--talosconfig"], id="Talos"),
        pytest.param(Target.require_store, "no store", ["--store"], id="store"),
        pytest.param(
            Target.require_recipients,
            "no recipient",
            ["etcd-dr config keygen", "--no-encryption"],
            id="recipients",
        ),
    ],
)
def test_missing_setting_is_reported_when_it_is_required(
    require: Callable[[Target], object], message: str, suggestions: list[str]
) -> None:
    target = resolve()

    with pytest.raises(ConfigError, match=message) as raised:
        require(target)

    assert all(suggestion in raised.value.next_step for suggestion in suggestions)


def test_recipient_flags_replace_the_configured_recipients() -> None:
    """A user who specifies recipients does not expect anyone else to be able to decrypt the snapshot."""
    assert resolve_encryption(config(ONE_CLUSTER), {"recipient": ("age1flag",)}).recipients == ("age1flag",)
    assert not resolve_encryption(None, {"no_encryption": True}).enabled
    with pytest.raises(UsageError):
        resolve_target(None, {"no_encryption": True, "recipient": ("age1x",)}, {})


def test_identity_flag_is_added_to_the_configured_identities_that_exist(tmp_path: Path) -> None:
    """On a break-glass machine, the key has another path. The missing configured file must not cause an error."""
    existing = tmp_path / "existing"
    missing = tmp_path / "missing"
    specified = tmp_path / "specified"
    existing.touch()
    file = config(ONE_CLUSTER.replace("[/keys/file]", f"[{existing}, {missing}]"))

    assert resolve_encryption(file, {}).identity_files == (existing, missing)
    assert resolve_encryption(file, {"identity": (specified,)}).identity_files == (existing, specified)


SYSTEMD = f"{ETCD}, control_plane: {{platform: systemd, nodes: [{{name: cp1}}]"


@pytest.mark.parametrize(
    ("cluster", "platform"),
    [
        pytest.param(
            ETCD.replace("}", ", cert: /var/lib/rancher/rke2/server/tls/etcd/client.crt, key: /k}"),
            "rke2",
            id="RKE2 certificate path",
        ),
        pytest.param(SYSTEMD + ", systemd: {unit: k3s.service}}", "k3s", id="K3s unit"),
        pytest.param("external_backups: {store: own, token_file: /data/k3s/server/token}", "k3s", id="K3s token path"),
        pytest.param(SYSTEMD + "}", "systemd", id="default etcd unit"),
        pytest.param(ETCD.replace("}", ", cert: /etc/etcd/client.crt, key: /k}"), "", id="other certificate path"),
    ],
)
def test_detects_the_distribution_from_the_settings(cluster: str, platform: str) -> None:
    """Hints use the distribution to suggest its own commands."""
    target = resolve(ONE_CLUSTER.replace(ETCD, cluster))

    assert advice_platform(target) == platform
    assert (target.server is not None) == (platform in ("k3s", "rke2"))
