"""The file and the environment: every mistake is named, no typo is passed over.

A row of REFUSED is a text and words of the complaint; one of READ is a text, a field and its value; one of VARIABLES is
a variable's text, a field and its value. `put` changes the whole file, `cluster` adds a line to a bare cluster.
"""

from __future__ import annotations

from collections.abc import Callable
from datetime import timedelta
from functools import reduce
from pathlib import Path
from typing import Any

import pytest

from etcd_dr.adapters.context import CancellationSwitch
from etcd_dr.adapters.platforms.shell import LocalShell, NodeSession
from etcd_dr.adapters.platforms.static_pod import StaticPodService
from etcd_dr.config.load import load_config, parse_config
from etcd_dr.config.model import Config
from etcd_dr.errors import ConfigError
from rows import rows

WHOLE = """
clusters:
  - name: prod
    store: here
    etcd:
      endpoints: [https://10.0.0.1:2379, https://10.0.0.2:2379]
      cacert: /pki/ca.crt
    schedule: {cron: "@hourly", time_zone: Europe/Berlin, jitter: 2m}
    retention: {keep_last: 3, keep_daily: 7}
stores:
  - name: here
    prefix: /backups/
    directory: {path: /var/backups}
encryption: {recipients: [age1abc]}
"""
put = WHOLE.replace
CA, SECOND, DAILY = "cacert: /pki/ca.crt", "https://10.0.0.2:2379", "keep_daily: 7"
SECRETS = ("hunter2", "QQQ")


def cluster(line: str) -> str:
    return put(WHOLE[WHOLE.index("schedule") : WHOLE.index("\nstores")], line)


def parse(text: str, **environment: str) -> Config:
    return parse_config(text, environment, subject="etcd-dr.yaml")


def refused(text: str, **environment: str) -> ConfigError:
    with pytest.raises(ConfigError) as raised:
        parse(text, **environment)
    return raised.value


def field(config: Config, path: str) -> Any:
    return reduce(lambda at, step: at[int(step)] if step.isdigit() else getattr(at, step), path.split("."), config)


REFUSED = {
    "typo": (
        put("daily", "dayly"),
        "clusters.prod.retention.keep_dayly: is not a known key (did you mean keep_daily?)",
    ),
    "typo in a section": (put("tion: {k", "sion: {k"), "prod.retension: is not a known key (did you mean retention?)"),
    "secret in the wrong place": (WHOLE + "secret_key: hunter2\n", "secret_key: is not a known key"),
    "jitter without a unit": (put("2m}", "120}"), "clusters.prod.schedule.jitter"),
    "day that never comes": (put("@hourly", "0 0 31 2 *"), "clusters.prod.schedule.cron"),
    "four fields": (put("@hourly", "* * * *"), "clusters.prod.schedule.cron"),
    "unknown zone": (put("Berlin", "Atlantis"), "clusters.prod.schedule.time_zone"),
    "zone that is a path": (put("Europe/Berlin", "../../etc/passwd"), "clusters.prod.schedule.time_zone"),
    "zone by its town": (put("Europe/Berlin", "berlin"), "use Europe/Berlin"),
    "name with other signs": (put("prod", "Prod!"), "clusters.0.name"),
    "name with two dots": (put("prod", "a..b"), "clusters.0.name"),
    "unknown store": (put("store: here", "store: there"), "store 'there' is not defined in stores (defined: here)"),
    "endpoint twice": (put("0.0.2", "0.0.1"), "an endpoint is listed more than once"),
    "endpoint without a scheme": (put(SECOND, "10.0.0.2:2379"), "use https://10.0.0.2:2379"),
    "endpoint with a password": (put(SECOND, "https://u:hunter2@10.0.0.2:2379"), "must not contain credentials"),
    "certificate alone": (put(CA, "cert: /pki/c.crt"), "cert and key must be specified together"),
    "key alone": (put(CA, "key: /pki/c.key"), "cert and key must be specified together"),
    "empty path": (put(CA, 'cacert: ""'), "clusters.prod.etcd.cacert"),
    "home of nobody": (put(CA, "cacert: ~nobody-of-this-name/ca"), "clusters.prod.etcd.cacert"),
    "password of nobody": (put(CA, "password_file: /p"), "password_file requires username"),
    "store of no kind": (put("directory: {path: /var/backups}", "{}"), ""),
    "prefix that climbs": (put("/backups/", "a/../b"), "stores.here.prefix"),
    "less than none": (put("last: 3", "last: -1"), "clusters.prod.retention.keep_last"),
    "list for a section": (put("encryption:", "encryption: []\nlog:"), "encryption"),
    "cluster twice": (
        put("stores:", "  - {name: prod, store: here, talos: {nodes: h}}\nstores:"),
        "duplicate cluster name",
    ),
    "two stores of a name": (put("encr", "  - {name: here, directory: {path: /x}}\nencr"), "duplicate store name"),
    "unknown threshold": (cluster("health: {thresholds: {changes_per_minute: 1}}"), "changes_per_minute"),
    "no way in": (
        "clusters: [{name: a, store: s}]\nstores: [{name: s, directory: {path: /s}}]",
        "add an `etcd` section, a `talos` section or both",
    ),
    "relative companion": (cluster("companions: {files: [pki]}"), "absolute"),
    "companion that climbs": (cluster("companions: {files: [/etc/../root]}"), "absolute"),
    "pattern on a node": (cluster("companions: {node_files: [/etc/*]}"), "single file"),
    "kubeadm without nodes": (cluster("companions: {kubeadm: true}"), "control_plane"),
    "companions in clear": (
        cluster("companions: {files: [/etc/x]}").replace("recipients: [age1abc]", "enabled: false"),
        "private keys",
    ),
    "drill in no minute": (cluster("drill: {cron: 61 * * * *}"), "drill.cron"),
    "objective of a drill": (cluster("drill: {objective: 15m}"), "use clusters[].objectives.rto"),
    "restore in no time": (cluster("objectives: {rto: 0s}"), "objectives.rto"),
    "more than all the time": (cluster("objectives: {rpo_share: 1.5}"), "objectives.rpo_share"),
    "fall of nothing": (cluster("tripwire: {fall_percent: 0}"), "tripwire.fall_percent"),
    # What YAML reads otherwise than it was meant.
    "quotes of a word processor": (
        put('"@hourly"', "\u201c@hourly\u201d"),
        "line 8: YAML does not treat \u201c as a quotation mark",
    ),
    "tab": (put("    store", "\tstore"), "line 4: tabs are not allowed here"),
    "colon without a space": (put("store: here", "store:here"), "line 4: expected a colon followed by a space"),
    "two documents": (WHOLE + "---\nlog: {level: debug}\n", "expected one YAML document, but found 2"),
    "name that is a number": (put("prod", "123"), "clusters.0.name: must be a string; quote the value"),
    "label that is a number": (cluster("labels: {zone: 1}"), "labels.zone: must be a string; quote the value"),
    "variable": (put("/var/backups", "$HOME/backups"), "variables are not expanded"),
    "size with a unit": (WHOLE + "scratch_memory_bytes: 64 MiB\n", "use 67108864"),
    "star": (cluster("schedule: {cron: */30 * * * *}"), "line 8: a YAML string that starts with * must be quoted"),
    "star before a key": (cluster("schedule: {cron: */30 * * * *, jitter: 2m}"), '; use cron: "*/30 * * * *"'),
    "star in a block": (cluster("schedule:\n      cron: * * * * *   # always"), 'quoted; use cron: "* * * * *"'),
    "alias": (cluster("schedule:\n      cron: *daily"), 'use cron: "*daily"'),
    "at sign": (cluster("schedule: {cron: @daily}  # each night"), 'use cron: "@daily"'),
    "comma": (cluster("schedule: {cron: 0,30 * * * *}"), "expression that contains a comma must be quoted"),
    "yes is not 1": (cluster("snapshot: {attempts: yes}"), "clusters.prod.snapshot.attempts: must be a number"),
    "on is not 1": (cluster("verify: {fraction: on}"), "clusters.prod.verify.fraction: must be a number"),
    "nor in a threshold": (cluster("health: {thresholds: {quota_warning_ratio: yes}}"), "ratio: must be a number"),
    # What one reading keeps, the other deletes.
    "keep yes": (put(": 7", ": yes"), "daily: must be a number; YAML reads yes, no, on and off as booleans"),
    "keep an octal number": (put(": 7", ": 010"), "YAML reads 010 as an octal number (decimal 8); use 10 or 8"),
    "keep a time of day": (put(": 7", ": 1:30"), "must be an integer"),
    "keep months or minutes": (put(DAILY, "keep_within: 6m"), "use 180d or 6min"),
    "keep less than a gap": (put(DAILY, "keep_within: 59min"), "(59min) is shorter than the snapshot interval (1h)"),
    "keep without a unit": (put(DAILY, "keep_within: 30"), "has no unit"),
    # A section that was shortened is answered with the line to write.
    "changes on": (cluster("changes: true"), "changes: {enabled: true}"),
    "changes often": (cluster("changes: 10s"), "changes: {enabled: true, interval: 10s}"),
    "retention by time": (cluster("retention: 7d"), "retention: {keep_within: 7d}"),
    "retention by number": (cluster("retention: 7"), "retention: {keep_last: 7}"),
    "retention in words": (cluster("retention: 30 days"), "use 30d"),
    "schedule by name": (cluster("schedule: hourly"), "schedule: {cron: hourly}"),
    "schedule on": (cluster("schedule: true"), "schedule: {cron: daily}"),
    "drill by name": (cluster("drill: weekly"), "drill: {cron: weekly}"),
    "drill off": (cluster("drill: false"), "remove drill"),
    "verify off": (cluster("verify: false"), "verify: null"),
    "objectives": (cluster("objectives: 15m"), "objectives: {rpo: 15m}"),
    "health": (cluster("health: 30"), "use 30s, 30min"),
    "companions": (cluster("companions: true"), "companions: {kubeadm: true}"),
    "control plane": (cluster("control_plane: static-pod"), "control_plane: {platform: static-pod, …}"),
    "talos": (cluster("talos: 10.0.0.1"), "talos: {nodes: 10.0.0.1}"),
    "labels": (cluster("labels: prod"), "labels: {NAME: VALUE}"),
    "stores as a URL": ("stores: s3://backups/etcd", "{name: backups, prefix: etcd, s3: {bucket: backups}}"),
    "stores as a path": ("stores: [/var/backups]", "{name: backups, directory: {path: /var/backups}}"),
    "directory": ("stores: {name: a, directory: /var/backups}", "directory: {path: /var/backups}"),
    "s3": (
        "stores: {name: a, s3: s3://backups/etcd}",
        "use bucket: backups, and set prefix: etcd at the same level as s3",
    ),
    "store without a name": ("stores: {s3: {bucket: backups}}", "stores.0.name: is missing"),
    "etcd": ("clusters: [{name: a, etcd: https://10.0.0.1:2379}]", "etcd: {endpoints: 'https://10.0.0.1:2379'}"),
    "etcd with a secret": ("clusters: [{name: a, etcd: 'https://root:hunter2@h:2379'}]", "etcd: {endpoints: …, …}"),
    "bare address": ("clusters: [{name: a, etcd: {endpoints: 10.0.0.1}}]", "use https://10.0.0.1:2379"),
    "log": ("log: debug", "log: {level: debug}"),
    "kubernetes": ("kubernetes: true", "kubernetes: {}"),
    "encryption with a secret": ("encryption: AGE-SECRET-KEY-1" + "Q" * 58, "encryption: {recipients: …}"),
    # A key of another tool, or one that stands elsewhere, is answered with ours.
    "every": (cluster("schedule: {every: 1h}"), "did you mean cron?"),
    "ttl": (cluster("retention: {ttl: 30d}"), "retention.ttl: is not a known key (did you mean keep_within?)"),
    "camel case": (cluster("retention: {keepDaily: 7}"), "(did you mean keep_daily?)"),
    "capitals": (cluster("objectives: {RPO: 1h}"), "(did you mean rpo?)"),
    "schedule of a drill": (cluster("drill: {schedule: weekly}"), "(did you mean cron?)"),
    "too deep": (
        cluster("schedule: {cron: daily, retention: {keep_last: 3}}"),
        "(move this key up to the same level as schedule)",
    ),
    "too shallow": (cluster("keep_last: 7"), "(did you mean retention.keep_last?)"),
    "no choice": ("log: {level: }", ", but is empty"),
    "no value": (cluster("verify: {cron: }"), "verify.cron: must be text, but is empty"),
}
HALF_A_BUCKET = [
    *("object_lock_mode: GOVERNANCE", "object_lock_for: 30d", "object_lock_mode: GOVERNANCE, object_lock_for: 36h"),
    *(
        "access_key_file: /k",
        "session_token_file: /t",
        "credentials_file: /c, access_key_file: /k, secret_key_file: /s",
    ),
    *("sse: customer", "sse_kms_key_id: abc", "endpoint: s3.example.com", "part_size_bytes: 1000"),
]
REFUSED |= {half: (f"stores: [{{name: s, s3: {{bucket: backups, {half}}}}}]", "stores.s.s3") for half in HALF_A_BUCKET}
REFUSED |= {
    f"namespace {name}": (f"kubernetes: {{namespace: '{name}'}}", "kubernetes.namespace")
    for name in ("A B", "..", "kube-system/../x", "", "-a", "a" * 64)  # it would become part of the path of every call
}
REFUSED |= {
    f"listen at {said}": (f"operator: {{listen: {said}}}", 'use 127.0.0.1:9379, or "[::]:9379"')
    for said in ("9379", "http://0.0.0.0:9379", "0.0.0.0", "127.0.0.1:99999", '"::1"')
}
REFUSED |= {
    f"IPv6 in {text.partition(':')[0]}": (
        text % "http://fd00::5:2381",
        "must be enclosed in brackets: http://[fd00::5]:2381",
    )
    for text in (
        "clusters: [{name: a, store: s, health: {http_urls: {'https://a:1': '%s'}}}]",
        "notifications: [{name: a, format: generic, url: '%s'}]",
        "stores: [{name: a, s3: {bucket: backups, endpoint: '%s'}}]",
    )
}

NODES = "nodes: [{name: cp1, address: 10.0.0.4}, {name: cp2}]"
REFUSED |= {
    f"control plane with {said}": (cluster(f"control_plane: {{platform: {said}}}"), words)
    for said, words in {
        f"docker, {NODES}": "platform",
        "systemd": "nodes must list at least one node",
        "local": "local.root",
        "systemd, nodes: [{name: cp1}, {name: cp1}]": "names must be unique",
        "systemd, nodes: [{name: a, address: -oProxyCommand=x}]": "address",
        "systemd, nodes: [{name: a, address: '10.0.0.4:2222'}]": "use address: 10.0.0.4, and set ssh: {port: 2222}",
        "systemd, nodes: [{name: ../a}]": "name",
        f"static-pod, {NODES}, static_pod: {{manifest: ../x.yaml}}": "manifests_dir",
        f"static-pod, {NODES}, static_pod: {{manifests_dir: relative}}": "manifests_dir",
        f"systemd, {NODES}, systemd: {{unit: -x}}": "unit",
        f"systemd, {NODES}, ssh: {{sudo: maybe}}": "sudo",
        f"systemd, {NODES}, ssh: {{user: -l root}}": "user",
    }.items()
}


@rows("text, words", REFUSED)
def test_mistake_is_named_with_its_place_or_remedy_and_no_secret(text: str, words: str) -> None:
    error = refused(text)

    assert words in error.message
    assert error.exit_status == 78
    assert not any(secret in str(error) for secret in SECRETS)


def test_all_mistakes_are_named_at_once() -> None:
    """Whoever repairs a file at night should not have to start it five times."""
    told = refused(put("keep_daily", "keep_dayly").replace("2m}", "soon}")).message

    assert all(words in told for words in ("2 errors", "keep_dayly", "[1] clusters.prod.schedule.jitter"))


def test_key_that_stands_twice_is_an_error() -> None:
    """YAML keeps the last of two equal keys without a word."""
    told = refused("log: {level: debug}\nencryption: {}\nlog: {level: info}\n").message

    assert all(words in told for words in ("'log'", "line 3"))


@pytest.mark.parametrize("text", ["a: [", "- 1", "words", "a: !!python/object:os.system {}", "\0", "a: " + "[" * 1000])
def test_what_is_no_mapping_in_yaml_ends_in_one_line(text: str) -> None:
    assert "\n" not in refused(text).message


RECIPIENTS, WITHIN = "encryption.recipients", "clusters.0.retention.policy.keep_within"
OFTEN = put("@hourly", "*/5 * * * *")
READ = {
    "alias of cron": (WHOLE, "clusters.0.schedule.cron", "0 * * * *"),
    "duration": (WHOLE, "clusters.0.schedule.jitter", timedelta(minutes=2)),
    "number": (WHOLE, "clusters.0.retention.keep_daily", 7),
    "prefix without its slashes": (WHOLE, "stores.0.prefix", "backups"),
    "encrypted unless said": (WHOLE, "encryption.enabled", True),
    "empty file": ("", "clusters", ()),
    "section whose keys are comments": (cluster("retention:"), "clusters.0.retention.keep_daily", 0),
    "keep as long as the gap": (put(DAILY, "keep_within: 1h"), WITHIN, timedelta(hours=1)),
    "keep minutes": (OFTEN.replace(DAILY, "keep_within: 6min, keep_hourly: 2"), WITHIN, timedelta(minutes=6)),
    "rule that is off": (put(DAILY, "keep_within: 0s"), WITHIN, None),
    "leading zero before a unit": (put(DAILY, "keep_within: 07d"), WITHIN, timedelta(days=7)),
    "one recipient": (put("[age1abc]", "age1abc"), RECIPIENTS, ("age1abc",)),
    "recipients with commas": (put("[age1abc]", "'age1abc, age1def'"), RECIPIENTS, ("age1abc", "age1def")),
    "comma in a comment": (put("[age1abc]", "'ssh-ed25519 A me, home'"), RECIPIENTS, ("ssh-ed25519 A me, home",)),
    "recipients in lines": (put("[age1abc]", '"age1abc\\nage1def\\n"'), RECIPIENTS, ("age1abc", "age1def")),
    "no recipient": (put("[age1abc]", "''"), RECIPIENTS, ()),
    "one path for a list": ("encryption: {identity_files: /mine}", "encryption.identity_files", (Path("/mine"),)),
    "one store for a list": (put("  - name: here", "    name: here"), "stores.0.name", "here"),
}
READ |= {
    f"namespace {name}": (f"kubernetes: {{namespace: '{name}'}}", "kubernetes.namespace", name)
    for name in ("kube-system", "a", "1", "a" * 63)
}


@rows("text, path, value", READ)
def test_file_is_read_into_values(text: str, path: str, value: object) -> None:
    assert field(parse(text), path) == value


def control_plane(said: str) -> Any:
    return parse(cluster(f"control_plane: {{{said}}}")).clusters[0].control_plane


def test_kubeadm_needs_nothing_but_its_nodes_whose_addresses_are_as_ssh_takes_them() -> None:
    """Everything else has kubeadm's own default."""
    section = control_plane(f"platform: static-pod, {NODES}")
    by_name = control_plane("platform: kubeadm, nodes: [{name: cp1, address: '[fd00::5]'}]")
    shell = LocalShell("cp1", location="here", cancellation=CancellationSwitch())
    visit = NodeSession.start(shell, deadline=1, recovery_id="r1")

    assert section.static_pod.manifests_dir == "/etc/kubernetes/manifests"
    assert StaticPodService(visit, section.static_pod).recovery_dir == "/etc/kubernetes/etcd-dr-r1"
    assert section.static_pod.writers == ("kube-apiserver.yaml",)
    assert section.ssh.sudo == "auto"
    assert (by_name.platform, by_name.nodes[0].address) == ("static-pod", "fd00::5")


def test_everything_that_is_said_of_a_control_plane_arrives() -> None:
    """As the adapters take it."""
    ssh = "{user: admin, port: 2222, identity_file: /k, options: [ProxyJump=bastion], sudo: always}"
    unit = "{unit: etcd@main.service, writers: [], drop_ins: /run/systemd/system, state_dir: /srv/x}"
    section = control_plane(f"platform: systemd, {NODES}, ssh: {ssh}, systemd: {unit}")
    login, units = section.ssh, section.systemd

    assert (login.user, login.port, str(login.identity_file)) == ("admin", 2222, "/k")
    assert (login.options, login.sudo) == (("ProxyJump=bastion",), "always")
    assert (units.unit, units.writers) == ("etcd@main.service", ())
    assert (units.drop_ins, units.state_dir) == ("/run/systemd/system", "/srv/x")


@pytest.mark.parametrize("name", ["prod", "etcd"])
def test_one_of_a_list_and_a_mapping_of_names_are_read_as_meant(name: str) -> None:
    """A cluster may be called like one of its keys."""
    fields = '{store: [here], etcd: {endpoints: "https://10.0.0.1:2379"}, schedule: [{cron: ["@hourly"]}]}'

    config = parse(f"clusters:\n  {name}: {fields}\nstores: {{here: {{directory: {{path: /var/backups}}}}}}")

    [found] = config.clusters
    assert (found.name, found.store, config.store("here").name) == (name, "here", "here")
    assert found.schedule is not None


@pytest.mark.parametrize(
    "saved",
    [
        pytest.param(WHOLE.encode("utf-16"), id="by PowerShell"),
        pytest.param(b"\xef\xbb\xbf" + put("\n", "\r\n").encode(), id="by Notepad"),
        pytest.param(put("  ", "\u00a0 ").encode(), id="with no-break spaces"),
        pytest.param(put("\n", "\t\n").replace("store: ", "store:\t\t").encode(), id="with tabs"),
        pytest.param(put("here", "here\u200b").encode(), id="with spaces of no width"),
        pytest.param(f"---\n{WHOLE}---\n\x1a".encode(), id="between empty documents"),
        pytest.param(f"```yaml\n{WHOLE.strip()}\n```\n".encode(), id="with the fence of a page"),
    ],
)
def test_file_is_read_however_it_was_saved(tmp_path: Path, saved: bytes) -> None:
    (tmp_path / "etcd-dr.yaml").write_bytes(saved)

    assert load_config(tmp_path / "etcd-dr.yaml", {}) == parse(WHOLE)


@pytest.mark.parametrize(
    "make",
    [
        pytest.param(lambda path: None, id="missing"),
        pytest.param(Path.mkdir, id="directory"),
        pytest.param(lambda path: path.write_bytes(b"\xff\xfe\x00"), id="no text"),
        pytest.param(lambda path: path.write_bytes(b"#" * (5 << 20)), id="too large"),
    ],
)
def test_file_that_cannot_be_read_is_named(tmp_path: Path, make: Callable[[Path], object]) -> None:
    make(tmp_path / "etcd-dr.yaml")

    with pytest.raises(ConfigError) as raised:
        load_config(tmp_path / "etcd-dr.yaml", {})

    assert raised.value.subject == str(tmp_path / "etcd-dr.yaml")


def test_relative_paths_belong_to_the_file_that_names_them(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """As in a kubeconfig; what lies in the working directory alone is found there, as the environment's always is."""
    for file in ("kit/pki/ca.crt", "kit/both", "work/both", "work/here"):
        (tmp_path / file).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / file).touch()
    kit = tmp_path / "work" / ".." / "kit"
    text = "encryption: {identity_files: [pki/ca.crt, both, here, nowhere, /abs]}\nscratch_dir: both\n"
    (kit / "etcd-dr.yaml").write_text(text)
    monkeypatch.chdir(tmp_path / "work")

    config = load_config(Path("../kit/etcd-dr.yaml"), {"ETCD_DR_STATE_DIR": "both"})

    found = (kit / "pki/ca.crt", kit / "both", Path("here"), kit / "nowhere", Path("/abs"))
    assert config.encryption.identity_files == found
    assert (config.scratch_dir, config.state_dir) == (kit / "both", Path("both"))


VARIABLES = {
    "LOG__LEVEL": ("debug", "log.level", "debug"),
    "SCRATCH_DIR": ("/scratch", "scratch_dir", Path("/scratch")),
    "ENCRYPTION__ENABLED": ("false", "encryption.enabled", False),
    "ENCRYPTION__RECIPIENTS__0": ("age1new", RECIPIENTS, ("age1new",)),
    "ENCRYPTION__RECIPIENTS__1": ("age1more", RECIPIENTS, ("age1abc", "age1more")),
    "ENCRYPTION__IDENTITY_FILES__0": ("/key", "encryption.identity_files", (Path("/key"),)),
    "TOOLS__DIRECTORIES": ("/opt/a,/opt/b", "tools.directories", (Path("/opt/a"), Path("/opt/b"))),
    "STORES__HERE__PREFIX": ("prod # as systemd hands it on", "stores.0.prefix", "prod"),
    "CLUSTERS__0__RETENTION__KEEP_LAST": ("9 # nights", "clusters.0.retention.keep_last", 9),
    "CLUSTERS__PROD__ETCD__CACERT": ("/other/ca.crt", "clusters.0.etcd.cacert", Path("/other/ca.crt")),
    "CLUSTERS__PROD__NAME": ("123", "clusters.0.name", "123"),
    "CLUSTERS__PROD__SCHEDULE__CRON": ("*/30 * * * *", "clusters.0.schedule.cron", "*/30 * * * *"),
}
OF_OTHERS = "SERVICE_HOST SERVICE_PORT_HTTP PORT PORT_9379_TCP_ADDR METRICS_SERVICE_HOST METRICS_PORT_80_TCP"


@pytest.mark.parametrize("name", VARIABLES)
def test_variable_lies_over_the_file_as_a_shell_gives_it(name: str) -> None:
    text, path, value = VARIABLES[name]

    assert field(parse(WHOLE, **{f"ETCD_DR_{name}": text}), path) == value


def test_entries_of_a_list_may_each_have_a_variable() -> None:
    said = {f"ETCD_DR_ENCRYPTION__RECIPIENTS__{number}": f"age1{number}" for number in (0, 1)}

    assert parse(WHOLE, **said).encryption.recipients == ("age10", "age11")


def test_mistake_may_lie_in_the_environment_and_is_counted_once() -> None:
    """Nobody finds in the file what a variable of the pod has written over it."""
    error = refused(WHOLE, ETCD_DR_PAGE__ENABLED="true", ETCD_DR_PAGE__PROXY="{trusted_addresses: [nonsense]}")

    assert error.message.count("page.proxy.trusted_addresses.0") == 1
    assert "ETCD_DR_PAGE__ENABLED, ETCD_DR_PAGE__PROXY" in error.next_step


@pytest.mark.parametrize("name", ["LOGG__LEVEL", "CLUSTERS__STAGING__STORE", "CLUSTERS__7__STORE", "X"])
def test_variable_that_leads_nowhere_is_an_error(name: str) -> None:
    assert refused(WHOLE, **{f"ETCD_DR_{name}": "x"}).subject == f"ETCD_DR_{name}"


def test_variables_of_others_are_left_alone() -> None:
    """Kubernetes sets some for a Service called etcd-dr; they are no typos of ours."""
    names = [f"ETCD_DR_{name}" for name in (*OF_OTHERS.split(), "CONFIG", "STORE", "TOOLS_DIR")]

    assert parse(WHOLE, **dict.fromkeys([*names, "ETCDCTL_ENDPOINTS"], "tcp://10.1.2.3:9379")) == parse(WHOLE)


@pytest.mark.parametrize("said", ["[::]:9379", '"[::]:9379"', '":9379"', '"*:9379"', '":::9379"'])
def test_every_address_is_written_in_many_ways(said: str) -> None:
    """As Go, netstat and ss do. The brackets of an IPv6 address are a list to YAML, and a variable has no quotes."""
    written = (f"operator: {{listen: {said}}}", f"operator:\n  listen: {said}\nlog: {{level: info}}")

    configs = [*map(parse, written), parse("", ETCD_DR_OPERATOR__LISTEN=said.strip('"'))]

    assert {config.operator.listen for config in configs} == {"[::]:9379"}


@pytest.mark.parametrize("form", ["[{}, {}]", "{},{}", '["{}", {}]'])
def test_ipv6_endpoints_need_no_quotes(form: str) -> None:
    endpoints = ("https://[fd00::a]:2379", "https://[fd00::b]:2379")
    said = form.format(*endpoints)

    in_file = parse(put(f"[https://10.0.0.1:2379, {SECOND}]", said))
    in_variable = parse(WHOLE, ETCD_DR_CLUSTERS__PROD__ETCD__ENDPOINTS=said)

    assert field(in_file, "clusters.0.etcd.endpoints") == field(in_variable, "clusters.0.etcd.endpoints") == endpoints
