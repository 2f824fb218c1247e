"""Tests loading the configuration from a file and from environment variables."""

from __future__ import annotations

from datetime import timedelta
from pathlib import Path

import pytest

from builders.config_text import CONFIG, NODES, parse, parse_error, with_cluster_setting
from etcd_dr.adapters.context import CancellationSwitch
from etcd_dr.adapters.kubeadm.static_pod import StaticPodService
from etcd_dr.adapters.nodes.shell import LocalShell, NodeSession
from etcd_dr.config.connections import ControlPlaneSection
from etcd_dr.config.load import load_config
from etcd_dr.errors import ConfigError


def test_expands_a_cron_alias() -> None:
    config = parse(CONFIG)

    assert config.clusters[0].schedule.cron == "0 * * * *"


def test_parses_a_duration() -> None:
    config = parse(CONFIG)

    assert config.clusters[0].schedule.jitter == timedelta(minutes=2)


def test_parses_an_integer() -> None:
    config = parse(CONFIG)

    assert config.clusters[0].retention.keep_daily == 7


@pytest.mark.parametrize("other_rule", ["keep_daily: 7", "keep_last: 5", "min_restore_points: 3"])
def test_accepts_keep_within_below_the_snapshot_interval_next_to_another_rule(other_rule: str) -> None:
    config = parse(CONFIG.replace("keep_last: 3, keep_daily: 7", f"{other_rule}, keep_within: 30min"))

    assert config.clusters[0].retention.keep_within == timedelta(minutes=30)


def test_strips_slashes_from_the_prefix() -> None:
    config = parse(CONFIG)

    assert config.stores[0].prefix == "backups"


def test_encryption_is_enabled_by_default() -> None:
    config = parse(CONFIG)

    assert config.encryption.enabled is True


def test_empty_file_has_no_clusters() -> None:
    config = parse("")

    assert config.clusters == ()


def test_empty_section_has_default_values() -> None:
    config = parse(with_cluster_setting("retention:"))

    assert config.clusters[0].retention.keep_daily == 0


def test_accepts_a_single_path_instead_of_a_list() -> None:
    config = parse("encryption: {identity_files: /mine}")

    assert config.encryption.identity_files == (Path("/mine"),)


def test_accepts_a_single_store_instead_of_a_list() -> None:
    config = parse(CONFIG.replace("  - name: here", "    name: here"))

    assert config.stores[0].name == "here"


def test_accepts_keep_within_in_minutes_with_a_frequent_schedule() -> None:
    config = parse(
        CONFIG.replace("@hourly", "*/5 * * * *").replace("keep_daily: 7", "keep_within: 6min, keep_hourly: 2")
    )

    assert config.clusters[0].retention.policy.keep_within == timedelta(minutes=6)


@pytest.mark.parametrize(
    ("value", "expected"),
    [
        pytest.param("1h", timedelta(hours=1), id="equal to the snapshot interval"),
        pytest.param("0s", None, id="zero disables the rule"),
        pytest.param("07d", timedelta(days=7), id="leading zero"),
    ],
)
def test_parses_keep_within(value: str, expected: timedelta | None) -> None:
    config = parse(CONFIG.replace("keep_daily: 7", f"keep_within: {value}"))

    assert config.clusters[0].retention.policy.keep_within == expected


@pytest.mark.parametrize(
    ("value", "expected"),
    [
        pytest.param("age1abc", ("age1abc",), id="single recipient"),
        pytest.param("'age1abc, age1def'", ("age1abc", "age1def"), id="comma-separated"),
        pytest.param("'ssh-ed25519 A me, home'", ("ssh-ed25519 A me, home",), id="comma in an SSH key comment"),
        pytest.param('"age1abc\\nage1def\\n"', ("age1abc", "age1def"), id="one per line"),
        pytest.param("''", (), id="empty"),
    ],
)
def test_parses_recipients_from_a_string(value: str, expected: tuple[str, ...]) -> None:
    config = parse(CONFIG.replace("[age1abc]", value))

    assert config.encryption.recipients == expected


@pytest.mark.parametrize("namespace", ["kube-system", "a", "1", "a" * 63])
def test_accepts_a_valid_namespace(namespace: str) -> None:
    config = parse(f"kubernetes: {{namespace: '{namespace}'}}")

    assert config.kubernetes.namespace == namespace


def parse_control_plane(settings: str) -> ControlPlaneSection:
    return parse(with_cluster_setting(f"control_plane: {{{settings}}}")).clusters[0].control_plane


def test_static_pod_platform_needs_only_nodes_and_uses_kubeadm_defaults() -> None:
    """`kubeadm` is an alias of `static-pod`. IPv6 addresses are stored without brackets, as ssh expects them."""
    section = parse_control_plane(f"platform: static-pod, {NODES}")
    with_alias = parse_control_plane("platform: kubeadm, nodes: [{name: cp1, address: '[fd00::5]'}]")
    shell = LocalShell("cp1", location="here", cancellation=CancellationSwitch())
    session = NodeSession.start(shell, deadline=1, recovery_id="r1")

    assert section.static_pod.manifests_dir == "/etc/kubernetes/manifests"
    assert StaticPodService(session, section.static_pod).kubelet.recovery_dir == "/etc/kubernetes/etcd-dr-r1"
    assert section.static_pod.writers == ("kube-apiserver.yaml",)
    assert section.ssh.sudo == "auto"
    assert with_alias.platform == "static-pod"
    assert with_alias.nodes[0].address == "fd00::5"


def test_parses_ssh_and_systemd_settings() -> None:
    ssh = "{user: admin, port: 2222, identity_file: /k, options: [ProxyJump=bastion], sudo: always}"
    unit = "{unit: etcd@main.service, writers: [], drop_ins: /run/systemd/system, state_dir: /srv/x}"
    section = parse_control_plane(f"platform: systemd, {NODES}, ssh: {ssh}, systemd: {unit}")
    login = section.ssh
    units = section.systemd

    assert login.user == "admin"
    assert login.port == 2222
    assert str(login.identity_file) == "/k"
    assert login.options == ("ProxyJump=bastion",)
    assert login.sudo == "always"
    assert units.unit == "etcd@main.service"
    assert units.writers == ()
    assert units.drop_ins == "/run/systemd/system"
    assert units.state_dir == "/srv/x"


@pytest.mark.parametrize("name", ["prod", "etcd"])
def test_accepts_single_item_lists_and_mappings_keyed_by_name(name: str) -> None:
    """A cluster can have the same name as one of its settings, such as `etcd`."""
    fields = '{store: [here], etcd: {endpoints: "https://10.0.0.1:2379"}, schedule: [{cron: ["@hourly"]}]}'

    config = parse(f"clusters:\n  {name}: {fields}\nstores: {{here: {{directory: {{path: /var/backups}}}}}}")

    [loaded] = config.clusters
    assert loaded.name == name
    assert loaded.store == "here"
    assert config.store("here").name == "here"
    assert loaded.schedule is not None


@pytest.mark.parametrize(
    "content",
    [
        pytest.param(CONFIG.encode("utf-16"), id="UTF-16 from PowerShell"),
        pytest.param(b"\xef\xbb\xbf" + CONFIG.replace("\n", "\r\n").encode(), id="BOM and CRLF from Notepad"),
        pytest.param(CONFIG.replace("  ", "\u00a0 ").encode(), id="with no-break spaces"),
        pytest.param(CONFIG.replace("\n", "\t\n").replace("store: ", "store:\t\t").encode(), id="with tabs"),
        pytest.param(CONFIG.replace("here", "here\u200b").encode(), id="with zero-width spaces"),
        pytest.param(f"---\n{CONFIG}---\n\x1a".encode(), id="between empty documents"),
        pytest.param(f"```yaml\n{CONFIG.strip()}\n```\n".encode(), id="in a Markdown code fence"),
    ],
)
def test_tolerates_encodings_and_copy_and_paste_artifacts(tmp_path: Path, content: bytes) -> None:
    (tmp_path / "etcd-dr.yaml").write_bytes(content)

    assert load_config(tmp_path / "etcd-dr.yaml", {}).model_dump() == parse(CONFIG).model_dump()


def assert_load_error_mentions(path: Path) -> None:
    with pytest.raises(ConfigError) as raised:
        load_config(path, {})
    assert raised.value.subject == str(path)


def test_rejects_a_missing_file(tmp_path: Path) -> None:
    assert_load_error_mentions(tmp_path / "etcd-dr.yaml")


def test_rejects_a_directory(tmp_path: Path) -> None:
    assert_load_error_mentions(tmp_path)


@pytest.mark.parametrize(
    "content", [pytest.param(b"\xff\xfe\x00", id="binary"), pytest.param(b"#" * (5 << 20), id="too large")]
)
def test_rejects_a_binary_or_oversized_file(tmp_path: Path, content: bytes) -> None:
    path = tmp_path / "etcd-dr.yaml"
    path.write_bytes(content)

    assert_load_error_mentions(path)


def test_resolves_relative_paths_against_the_configuration_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """This matches kubeconfig files.

    A path stays relative to the working directory if it exists only there, or if it comes from an environment variable.
    """
    for file in ("kit/pki/ca.crt", "kit/both", "work/both", "work/here"):
        (tmp_path / file).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / file).touch()
    kit = tmp_path / "work" / ".." / "kit"
    text = "encryption: {identity_files: [pki/ca.crt, both, here, nowhere, /abs]}\nscratch_dir: both\n"
    (kit / "etcd-dr.yaml").write_text(text)
    monkeypatch.chdir(tmp_path / "work")

    config = load_config(Path("../kit/etcd-dr.yaml"), {"ETCD_DR_STATE_DIR": "both"})

    expected = (kit / "pki/ca.crt", kit / "both", Path("here"), kit / "nowhere", Path("/abs"))
    assert config.encryption.identity_files == expected
    assert config.scratch_dir == kit / "both"
    assert config.state_dir == Path("both")


def test_variable_sets_a_nested_setting() -> None:
    config = parse(CONFIG, ETCD_DR_LOG__LEVEL="debug")

    assert config.log.level == "debug"


def test_variable_sets_a_path() -> None:
    config = parse(CONFIG, ETCD_DR_SCRATCH_DIR="/scratch")

    assert config.scratch_dir == Path("/scratch")


def test_variable_sets_a_boolean() -> None:
    config = parse(CONFIG, ETCD_DR_ENCRYPTION__ENABLED="false")

    assert config.encryption.enabled is False


def test_variable_replaces_a_list_item() -> None:
    config = parse(CONFIG, ETCD_DR_ENCRYPTION__RECIPIENTS__0="age1new")

    assert config.encryption.recipients == ("age1new",)


def test_variable_appends_a_list_item() -> None:
    config = parse(CONFIG, ETCD_DR_ENCRYPTION__RECIPIENTS__1="age1more")

    assert config.encryption.recipients == ("age1abc", "age1more")


def test_variable_creates_a_list() -> None:
    config = parse(CONFIG, ETCD_DR_ENCRYPTION__IDENTITY_FILES__0="/key")

    assert config.encryption.identity_files == (Path("/key"),)


def test_variable_sets_a_comma_separated_list() -> None:
    config = parse(CONFIG, ETCD_DR_TOOLS__DIRECTORIES="/opt/a,/opt/b")

    assert config.tools.directories == (Path("/opt/a"), Path("/opt/b"))


def test_variable_can_have_a_trailing_comment() -> None:
    config = parse(CONFIG, ETCD_DR_STORES__HERE__PREFIX="prod # systemd keeps this comment")

    assert config.stores[0].prefix == "prod"


def test_variable_selects_a_cluster_by_index() -> None:
    config = parse(CONFIG, ETCD_DR_CLUSTERS__0__RETENTION__KEEP_LAST="9 # nights")

    assert config.clusters[0].retention.keep_last == 9


def test_variable_selects_a_cluster_by_name() -> None:
    config = parse(CONFIG, ETCD_DR_CLUSTERS__PROD__ETCD__CACERT="/other/ca.crt")

    assert config.clusters[0].etcd.cacert == Path("/other/ca.crt")


def test_variable_with_digits_can_be_a_string() -> None:
    config = parse(CONFIG, ETCD_DR_CLUSTERS__PROD__NAME="123")

    assert config.clusters[0].name == "123"


def test_variable_with_a_cron_expression_needs_no_quotes() -> None:
    config = parse(CONFIG, ETCD_DR_CLUSTERS__PROD__SCHEDULE__CRON="*/30 * * * *")

    assert config.clusters[0].schedule.cron == "*/30 * * * *"


def test_each_list_item_can_have_its_own_variable() -> None:
    environment = {f"ETCD_DR_ENCRYPTION__RECIPIENTS__{number}": f"age1{number}" for number in (0, 1)}

    assert parse(CONFIG, **environment).encryption.recipients == ("age10", "age11")


def test_invalid_value_in_a_variable_is_reported_once_with_the_variable_names() -> None:
    """Otherwise, the user would search the file for a value that is not in it."""
    error = parse_error(
        CONFIG, ETCD_DR_STATUS_PAGE__ENABLED="true", ETCD_DR_STATUS_PAGE__PROXY="{trusted_addresses: [nonsense]}"
    )

    assert error.message.count("status_page.proxy.trusted_addresses.0") == 1
    assert "ETCD_DR_STATUS_PAGE__ENABLED, ETCD_DR_STATUS_PAGE__PROXY" in error.next_step


@pytest.mark.parametrize("name", ["LOGG__LEVEL", "CLUSTERS__STAGING__STORE", "CLUSTERS__7__STORE", "X"])
def test_rejects_a_variable_that_matches_no_setting(name: str) -> None:
    assert parse_error(CONFIG, **{f"ETCD_DR_{name}": "x"}).subject == f"ETCD_DR_{name}"


def test_ignores_variables_that_are_not_configuration_settings() -> None:
    """Kubernetes sets most of these variables if a Service is named etcd-dr."""
    names = [
        "ETCD_DR_SERVICE_HOST",
        "ETCD_DR_SERVICE_PORT_HTTP",
        "ETCD_DR_PORT",
        "ETCD_DR_PORT_9379_TCP_ADDR",
        "ETCD_DR_METRICS_SERVICE_HOST",
        "ETCD_DR_METRICS_PORT_80_TCP",
        "ETCD_DR_CONFIG",
        "ETCD_DR_STORE",
        "ETCD_DR_TOOLS_DIR",
    ]

    assert parse(CONFIG, **dict.fromkeys([*names, "ETCDCTL_ENDPOINTS"], "tcp://10.1.2.3:9379")) == parse(CONFIG)


@pytest.mark.parametrize("address", ["[::]:9379", '"[::]:9379"', '":9379"', '"*:9379"', '":::9379"'])
def test_accepts_common_spellings_of_the_wildcard_address(address: str) -> None:
    """Go, netstat and ss use these spellings. YAML would normally parse the unquoted brackets as a list."""
    texts = (f"operator: {{listen: {address}}}", f"operator:\n  listen: {address}\nlog: {{level: info}}")

    configs = [*map(parse, texts), parse("", ETCD_DR_OPERATOR__LISTEN=address.strip('"'))]

    assert {config.operator.listen for config in configs} == {"[::]:9379"}


@pytest.mark.parametrize("template", ["[{}, {}]", "{},{}", '["{}", {}]'])
def test_ipv6_endpoints_need_no_quotes(template: str) -> None:
    endpoints = ("https://[fd00::a]:2379", "https://[fd00::b]:2379")
    value = template.format(*endpoints)

    in_file = parse(CONFIG.replace("[https://10.0.0.1:2379, https://10.0.0.2:2379]", value))
    in_variable = parse(CONFIG, ETCD_DR_CLUSTERS__PROD__ETCD__ENDPOINTS=value)

    assert in_file.clusters[0].etcd.endpoints == endpoints
    assert in_variable.clusters[0].etcd.endpoints == endpoints
