"""Tests that errors in the configuration file are reported with their location or a fix, and without secrets."""

from __future__ import annotations

import pytest

from builders.config_text import CONFIG, NODES, parse_error, with_cluster_setting

SECRETS = ("hunter2", "QQQ")
"""The password and part of the private key that some of the inputs contain."""


def assert_rejected(text: str, message: str) -> None:
    error = parse_error(text)
    assert message in error.message
    assert error.exit_status == 78
    for secret in SECRETS:
        assert secret not in str(error)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        pytest.param(
            CONFIG.replace("daily", "dayly"),
            "clusters.prod.retention.keep_dayly: is not a known key (did you mean keep_daily?)",
            id="misspelled key",
        ),
        pytest.param(
            CONFIG.replace("retention", "retension"),
            "prod.retension: is not a known key (did you mean retention?)",
            id="misspelled section",
        ),
        pytest.param(
            CONFIG + "secret_key: hunter2\n", "secret_key: is not a known key", id="secret under an unknown key"
        ),
        pytest.param(
            CONFIG.replace("jitter: 2m", "jitter: 120"), "clusters.prod.schedule.jitter", id="jitter without a unit"
        ),
        pytest.param(CONFIG.replace("@hourly", "0 0 31 2 *"), "clusters.prod.schedule.cron", id="impossible date"),
        pytest.param(CONFIG.replace("@hourly", "* * * *"), "clusters.prod.schedule.cron", id="cron with four fields"),
        pytest.param(CONFIG.replace("Berlin", "Atlantis"), "clusters.prod.schedule.time_zone", id="unknown time zone"),
        pytest.param(
            CONFIG.replace("Europe/Berlin", "../../etc/passwd"),
            "clusters.prod.schedule.time_zone",
            id="time zone is a path",
        ),
        pytest.param(CONFIG.replace("Europe/Berlin", "berlin"), "use Europe/Berlin", id="time zone without a region"),
        pytest.param(CONFIG.replace("prod", "Prod!"), "clusters.0.name", id="invalid characters in a name"),
        pytest.param(CONFIG.replace("prod", "a..b"), "clusters.0.name", id="name with two dots"),
        pytest.param(
            CONFIG.replace("store: here", "store: there"),
            "store 'there' is not defined in stores (defined: here)",
            id="unknown store",
        ),
        pytest.param(
            CONFIG.replace("10.0.0.2", "10.0.0.1"), "an endpoint is listed more than once", id="duplicate endpoint"
        ),
        pytest.param(
            CONFIG.replace("https://10.0.0.2:2379", "10.0.0.2:2379"),
            "use https://10.0.0.2:2379",
            id="endpoint without a scheme",
        ),
        pytest.param(
            CONFIG.replace("https://10.0.0.2:2379", "https://u:hunter2@10.0.0.2:2379"),
            "must not contain credentials",
            id="endpoint with a password",
        ),
        pytest.param(
            CONFIG.replace("cacert: /pki/ca.crt", "cert: /pki/c.crt"),
            "cert and key must be specified together",
            id="certificate without a key",
        ),
        pytest.param(
            CONFIG.replace("cacert: /pki/ca.crt", "key: /pki/c.key"),
            "cert and key must be specified together",
            id="key without a certificate",
        ),
        pytest.param(CONFIG.replace("cacert: /pki/ca.crt", 'cacert: ""'), "clusters.prod.etcd.cacert", id="empty path"),
        pytest.param(
            CONFIG.replace("cacert: /pki/ca.crt", "cacert: ~nobody-of-this-name/ca"),
            "clusters.prod.etcd.cacert",
            id="home directory of an unknown user",
        ),
        pytest.param(
            CONFIG.replace("cacert: /pki/ca.crt", "password_file: /p"),
            "password_file requires username",
            id="password without a user",
        ),
        pytest.param(CONFIG.replace("directory: {path: /var/backups}", ""), "stores.here", id="store without a type"),
        pytest.param(CONFIG.replace("/backups/", "a/../b"), "stores.here.prefix", id="path traversal in the prefix"),
        pytest.param(CONFIG.replace("last: 3", "last: -1"), "clusters.prod.retention.keep_last", id="negative count"),
        pytest.param(
            CONFIG.replace("encryption:", "encryption: []\nlog:"), "encryption", id="list instead of a section"
        ),
        pytest.param(
            CONFIG.replace("stores:", "  - {name: prod, store: here, talos: {nodes: h}}\nstores:"),
            "duplicate cluster name",
            id="duplicate cluster name",
        ),
        pytest.param(
            CONFIG.replace("encryption", "  - {name: here, directory: {path: /x}}\nencryption"),
            "duplicate store name",
            id="duplicate store name",
        ),
        pytest.param(
            with_cluster_setting("health: {thresholds: {changes_per_minute: 1}}"),
            "changes_per_minute",
            id="unknown threshold",
        ),
        pytest.param(
            "clusters: [{name: a, store: s}]\nstores: [{name: s, directory: {path: /s}}]",
            "add an `etcd` section, a `talos` section or both",
            id="no connection settings",
        ),
        pytest.param(
            with_cluster_setting("control_plane_files: {files: [pki]}"), "absolute", id="relative companion path"
        ),
        pytest.param(
            with_cluster_setting("control_plane_files: {files: [/etc/../root]}"),
            "absolute",
            id="path traversal in a companion path",
        ),
        pytest.param(
            with_cluster_setting("control_plane_files: {node_files: [/etc/*]}"), "single file", id="glob in node_files"
        ),
        pytest.param(
            with_cluster_setting("control_plane_files: {node_files: [/a]}"),
            "control_plane",
            id="node_files without nodes",
        ),
        pytest.param(
            with_cluster_setting("control_plane_files: {files: [/etc/x]}").replace(
                "recipients: [age1abc]", "enabled: false"
            ),
            "private keys",
            id="unencrypted control-plane files",
        ),
        pytest.param(with_cluster_setting("drill: {cron: 61 * * * *}"), "drill.cron", id="invalid drill schedule"),
        pytest.param(
            with_cluster_setting("drill: {objective: 15m}"),
            "use clusters[].objectives.rto",
            id="RTO in the drill section",
        ),
        pytest.param(with_cluster_setting("objectives: {rto: 0s}"), "objectives.rto", id="RTO of zero"),
        pytest.param(
            with_cluster_setting("objectives: {rpo_target_ratio: 1.5}"),
            "objectives.rpo_target_ratio",
            id="RPO share above 1",
        ),
        pytest.param(
            with_cluster_setting("mass_deletion: {threshold_percent: 0}"),
            "mass_deletion.threshold_percent",
            id="fall_percent of zero",
        ),
    ],
)
def test_rejects_an_invalid_setting(text: str, message: str) -> None:
    assert_rejected(text, message)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        pytest.param(
            CONFIG.replace('"@hourly"', "\u201c@hourly\u201d"),
            "line 8: YAML does not treat \u201c as a quotation mark",
            id="typographic quotes",
        ),
        pytest.param(CONFIG.replace("    store", "\tstore"), "line 4: tabs are not allowed here", id="tab indentation"),
        pytest.param(
            CONFIG.replace("store: here", "store:here"),
            "line 4: expected a colon followed by a space",
            id="colon without a space",
        ),
        pytest.param(
            CONFIG + "---\nlog: {level: debug}\n", "expected one YAML document, but found 2", id="two documents"
        ),
        pytest.param(
            CONFIG.replace("prod", "123"), "clusters.0.name: must be a string; quote the value", id="numeric name"
        ),
        pytest.param(
            with_cluster_setting("labels: {zone: 1}"),
            "labels.zone: must be a string; quote the value",
            id="numeric label",
        ),
        pytest.param(
            CONFIG.replace("/var/backups", "$HOME/backups"), "variables are not expanded", id="shell variable"
        ),
        pytest.param(CONFIG + "scratch_memory_bytes: 64 MiB\n", "use 67108864", id="size with a unit"),
        pytest.param(
            with_cluster_setting("schedule: {cron: */30 * * * *}"),
            "line 8: a YAML string that starts with * must be quoted",
            id="unquoted asterisk",
        ),
        pytest.param(
            with_cluster_setting("schedule: {cron: */30 * * * *, jitter: 2m}"),
            '; use cron: "*/30 * * * *"',
            id="unquoted asterisk before another key",
        ),
        pytest.param(
            with_cluster_setting("schedule:\n      cron: * * * * *   # always"),
            'quoted; use cron: "* * * * *"',
            id="unquoted asterisk in block style",
        ),
        pytest.param(with_cluster_setting("schedule:\n      cron: *daily"), 'use cron: "*daily"', id="YAML alias"),
        pytest.param(
            with_cluster_setting("schedule: {cron: @daily}  # each night"), 'use cron: "@daily"', id="unquoted at sign"
        ),
        pytest.param(
            with_cluster_setting("schedule: {cron: 0,30 * * * *}"),
            "expression that contains a comma must be quoted",
            id="unquoted comma",
        ),
        pytest.param(
            with_cluster_setting("snapshot: {attempts: yes}"),
            "clusters.prod.snapshot.attempts: must be a number",
            id="boolean as a count",
        ),
        pytest.param(
            with_cluster_setting("verify: {fraction: on}"),
            "clusters.prod.verify.fraction: must be a number",
            id="boolean as a fraction",
        ),
        pytest.param(
            with_cluster_setting("health: {thresholds: {quota_warning_ratio: yes}}"),
            "ratio: must be a number",
            id="boolean as a threshold",
        ),
    ],
)
def test_explains_a_yaml_pitfall(text: str, message: str) -> None:
    assert_rejected(text, message)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        pytest.param(
            CONFIG.replace("keep_daily: 7", "keep_daily: yes"),
            "daily: must be a number; YAML reads yes, no, on and off as booleans",
            id="boolean",
        ),
        pytest.param(
            CONFIG.replace("keep_daily: 7", "keep_daily: 010"),
            "YAML reads 010 as an octal number (decimal 8); use 10 or 8",
            id="octal number",
        ),
        pytest.param(CONFIG.replace("keep_daily: 7", "keep_daily: 1:30"), "must be an integer", id="time of day"),
        pytest.param(CONFIG.replace("keep_daily: 7", "keep_within: 6m"), "use 180d or 6min", id="months or minutes"),
        pytest.param(
            CONFIG.replace("keep_last: 3, keep_daily: 7", "keep_within: 59min"),
            "(59min) is shorter than the snapshot interval (1h)",
            id="shorter than the snapshot interval",
        ),
        pytest.param(CONFIG.replace("keep_daily: 7", "keep_within: 30"), "has no unit", id="no unit"),
    ],
)
def test_rejects_an_ambiguous_retention_value(text: str, message: str) -> None:
    """A wrong guess would delete snapshots that the user wants to keep."""
    assert_rejected(text, message)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        pytest.param(
            with_cluster_setting("change_log: true"), "change_log: {enabled: true}", id="changes as a boolean"
        ),
        pytest.param(
            with_cluster_setting("change_log: 10s"),
            "change_log: {enabled: true, interval: 10s}",
            id="changes as a duration",
        ),
        pytest.param(
            with_cluster_setting("retention: 7d"), "retention: {keep_within: 7d}", id="retention as a duration"
        ),
        pytest.param(with_cluster_setting("retention: 7"), "retention: {keep_last: 7}", id="retention as a count"),
        pytest.param(with_cluster_setting("retention: 30 days"), "use 30d", id="retention in words"),
        pytest.param(with_cluster_setting("schedule: hourly"), "schedule: {cron: hourly}", id="schedule as a string"),
        pytest.param(with_cluster_setting("schedule: true"), "schedule: {cron: daily}", id="schedule as a boolean"),
        pytest.param(with_cluster_setting("drill: weekly"), "drill: {cron: weekly}", id="drill as a string"),
        pytest.param(with_cluster_setting("drill: false"), "remove drill", id="drill as a boolean"),
        pytest.param(with_cluster_setting("verify: false"), "verify: null", id="verify as a boolean"),
        pytest.param(with_cluster_setting("objectives: 15m"), "objectives: {rpo: 15m}", id="objectives"),
        pytest.param(with_cluster_setting("health: 30"), "use 30s, 30min", id="health"),
        pytest.param(
            with_cluster_setting("control_plane_files: true"), "control_plane_files: {kubeadm: true}", id="companions"
        ),
        pytest.param(
            with_cluster_setting("control_plane: static-pod"),
            "control_plane: {platform: static-pod, …}",
            id="control plane",
        ),
        pytest.param(with_cluster_setting("talos: 10.0.0.1"), "talos: {nodes: 10.0.0.1}", id="talos"),
        pytest.param(with_cluster_setting("labels: prod"), "labels: {NAME: VALUE}", id="labels"),
        pytest.param(
            "stores: s3://backups/etcd", "{name: backups, prefix: etcd, s3: {bucket: backups}}", id="stores as a URL"
        ),
        pytest.param(
            "stores: [/var/backups]", "{name: backups, directory: {path: /var/backups}}", id="stores as a path"
        ),
        pytest.param("stores: {name: a, directory: /var/backups}", "directory: {path: /var/backups}", id="directory"),
        pytest.param(
            "stores: {name: a, s3: s3://backups/etcd}",
            "use bucket: backups, and set prefix: etcd at the same level as s3",
            id="s3",
        ),
        pytest.param("stores: {s3: {bucket: backups}}", "stores.0.name: is missing", id="store without a name"),
        pytest.param(
            "clusters: [{name: a, etcd: https://10.0.0.1:2379}]",
            "etcd: {endpoints: 'https://10.0.0.1:2379'}",
            id="etcd",
        ),
        pytest.param(
            "clusters: [{name: a, etcd: 'https://root:hunter2@h:2379'}]",
            "etcd: {endpoints: …, …}",
            id="etcd with a password",
        ),
        pytest.param(
            "clusters: [{name: a, etcd: {endpoints: 10.0.0.1}}]",
            "use https://10.0.0.1:2379",
            id="endpoint as a bare address",
        ),
        pytest.param("log: debug", "log: {level: debug}", id="log"),
        pytest.param("kubernetes: true", "kubernetes: {}", id="kubernetes"),
        pytest.param(
            "encryption: AGE-SECRET-KEY-1" + "Q" * 58, "encryption: {recipients: …}", id="encryption with a private key"
        ),
    ],
)
def test_suggests_the_full_form_of_an_abbreviated_section(text: str, message: str) -> None:
    assert_rejected(text, message)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        pytest.param(with_cluster_setting("schedule: {every: 1h}"), "did you mean cron?", id="every instead of cron"),
        pytest.param(
            with_cluster_setting("retention: {ttl: 30d}"),
            "retention.ttl: is not a known key (did you mean keep_within?)",
            id="ttl instead of keep_within",
        ),
        pytest.param(with_cluster_setting("retention: {keepDaily: 7}"), "(did you mean keep_daily?)", id="camel case"),
        pytest.param(with_cluster_setting("objectives: {RPO: 1h}"), "(did you mean rpo?)", id="uppercase"),
        pytest.param(
            with_cluster_setting("drill: {schedule: weekly}"), "(did you mean cron?)", id="schedule instead of cron"
        ),
        pytest.param(
            with_cluster_setting("schedule: {cron: daily, retention: {keep_last: 3}}"),
            "(move this key up to the same level as schedule)",
            id="indented too far",
        ),
        pytest.param(
            with_cluster_setting("keep_last: 7"), "(did you mean retention.keep_last?)", id="missing parent section"
        ),
    ],
)
def test_suggests_the_correct_key(text: str, message: str) -> None:
    assert_rejected(text, message)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        pytest.param("log: {level: }", ", but is empty", id="choice"),
        pytest.param(with_cluster_setting("verify: {cron: }"), "verify.cron: must be text, but is empty", id="string"),
    ],
)
def test_rejects_an_empty_value(text: str, message: str) -> None:
    assert_rejected(text, message)


@pytest.mark.parametrize(
    "settings",
    [
        "object_lock_mode: GOVERNANCE",
        "object_lock_for: 30d",
        "object_lock_mode: GOVERNANCE, object_lock_for: 36h",
        "access_key_file: /k",
        "session_token_file: /t",
        "credentials_file: /c, access_key_file: /k, secret_key_file: /s",
        "sse: customer",
        "sse_kms_key_id: abc",
        "endpoint: s3.example.com",
        "part_size_bytes: 1000",
    ],
)
def test_rejects_incomplete_or_invalid_s3_settings(settings: str) -> None:
    assert_rejected(f"stores: [{{name: s, s3: {{bucket: backups, {settings}}}}}]", "stores.s.s3")


@pytest.mark.parametrize("namespace", ["A B", "..", "kube-system/../x", "", "-a", "a" * 64])
def test_rejects_an_invalid_namespace(namespace: str) -> None:
    """The namespace becomes part of the path of every API request."""
    assert_rejected(f"kubernetes: {{namespace: '{namespace}'}}", "kubernetes.namespace")


@pytest.mark.parametrize("address", ["9379", "http://0.0.0.0:9379", "0.0.0.0", "127.0.0.1:99999", '"::1"'])
def test_rejects_an_invalid_listen_address(address: str) -> None:
    assert_rejected(f"operator: {{listen: {address}}}", 'use 127.0.0.1:9379, or "[::]:9379"')


@pytest.mark.parametrize(
    "text",
    [
        pytest.param(
            "clusters: [{name: a, store: s, health: {http_urls: {'https://a:1': 'http://fd00::5:2381'}}}]",
            id="health URL",
        ),
        pytest.param("notifications: [{name: a, format: generic, url: 'http://fd00::5:2381'}]", id="notification URL"),
        pytest.param("stores: [{name: a, s3: {bucket: backups, endpoint: 'http://fd00::5:2381'}}]", id="S3 endpoint"),
    ],
)
def test_rejects_an_ipv6_url_without_brackets(text: str) -> None:
    assert_rejected(text, "must be enclosed in brackets: http://[fd00::5]:2381")


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        pytest.param(f"platform: docker, {NODES}", "platform", id="unknown platform"),
        pytest.param("platform: systemd", "nodes must list at least one node", id="no nodes"),
        pytest.param("platform: local", "local.root", id="local platform without a root"),
        pytest.param(
            "platform: systemd, nodes: [{name: cp1}, {name: cp1}]", "names must be unique", id="duplicate node name"
        ),
        pytest.param(
            "platform: systemd, nodes: [{name: a, address: -oProxyCommand=x}]", "address", id="SSH option as an address"
        ),
        pytest.param(
            "platform: systemd, nodes: [{name: a, address: '10.0.0.4:2222'}]",
            "use address: 10.0.0.4, and set ssh: {port: 2222}",
            id="address with a port",
        ),
        pytest.param("platform: systemd, nodes: [{name: ../a}]", "name", id="path traversal in a node name"),
        pytest.param(
            f"platform: static-pod, {NODES}, static_pod: {{manifest: ../x.yaml}}",
            "manifests_dir",
            id="path traversal in the manifest name",
        ),
        pytest.param(
            f"platform: static-pod, {NODES}, static_pod: {{manifests_dir: relative}}",
            "manifests_dir",
            id="relative manifests directory",
        ),
        pytest.param(f"platform: systemd, {NODES}, systemd: {{unit: -x}}", "unit", id="option as a unit name"),
        pytest.param(f"platform: systemd, {NODES}, ssh: {{sudo: maybe}}", "sudo", id="invalid sudo mode"),
        pytest.param(f"platform: systemd, {NODES}, ssh: {{user: -l root}}", "user", id="SSH option as a user"),
    ],
)
def test_rejects_an_invalid_control_plane(settings: str, message: str) -> None:
    assert_rejected(with_cluster_setting(f"control_plane: {{{settings}}}"), message)


def test_reports_all_errors_at_once() -> None:
    text = CONFIG.replace("keep_daily", "keep_dayly").replace("jitter: 2m", "jitter: soon")

    message = parse_error(text).message

    assert "2 errors" in message
    assert "keep_dayly" in message
    assert "[1] clusters.prod.schedule.jitter" in message


def test_rejects_a_duplicate_key() -> None:
    """By default, the YAML parser silently keeps the last value."""
    message = parse_error("log: {level: debug}\nencryption: {}\nlog: {level: info}\n").message

    assert "'log'" in message
    assert "line 3" in message


def test_rejects_a_stray_flow_mapping() -> None:
    assert_rejected(CONFIG.replace("directory: {path: /var/backups}", "{}"), "line ")


@pytest.mark.parametrize("text", ["a: [", "- 1", "words", "a: !!python/object:os.system {}", "\0", "a: " + "[" * 1000])
def test_error_for_a_document_that_is_not_a_mapping_is_one_line(text: str) -> None:
    assert "\n" not in parse_error(text).message
