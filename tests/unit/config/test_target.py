"""What a command works on: flags over variables over the file, and etcdctl's environment only where no file speaks.

A row has the file ("" for none) and what is said: `name=value` in small letters is a flag, in capitals a variable of
etcdctl or ours without its prefix. READ goes on with facts (see FACTS), REFUSED with the error and a pattern in it.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from etcd_dr.config.layers import resolve_encryption, resolve_target
from etcd_dr.config.load import parse_config
from etcd_dr.config.model import Config
from etcd_dr.config.target import Target
from etcd_dr.errors import ConfigError, EtcdDrError, UsageError
from etcd_dr.wiring.recovery import recovery_limits
from etcd_dr.workflows.recovery.execution import TALOS_LIMITS, RecoveryLimits
from rows import rows

ETCD = "etcd: {endpoints: [https://m1:1], cacert: /ca}"
ONE = f"""
clusters:
  - {{name: prod, store: here, {ETCD}, labels: {{site: a}}}}
stores: [{{name: here, directory: {{path: /var/backups}}}}, {{name: own, directory: {{path: /b}}}}]
encryption: {{recipients: [age1file], identity_files: [/keys/file]}}
"""
TWO = ONE.replace("stores:", "  - {name: lab, store: here, etcd: {endpoints: [http://10.9.9.9:2379]}}\nstores:")
UNCHECKED = ONE.replace("cacert: /ca", "insecure_skip_tls_verify: true, username: root, password_file: /p")
TALOS = ONE.replace(ETCD, "talos: {nodes: [10.0.0.1]}")
PODS = TWO.replace(ETCD, "control_plane: {platform: pods, pods: {statefulset: a/e}}")
TLS, ROOT = "CACERT=/ca CERT=/c KEY=/k", "USER=root:hunter2"
WAITS = "DIAL_TIMEOUT=1s COMMAND_TIMEOUT=1m30s INSECURE_SKIP_TLS_VERIFY=True"
HASTY = "command_timeout=8s insecure_skip_tls_verify"


def config(text: str) -> Config:
    return parse_config(text, {}, subject="etcd-dr.yaml")


def resolve(file: str, said: str) -> Target:
    pairs = {name: value if sign else True for name, sign, value in (word.partition("=") for word in said.split(" "))}
    flags = {name: value for name, value in pairs.items() if name.islower()}
    ours = {"STORE", "CLUSTER", "STATEFULSET", "PODS_IMAGE"}
    prefixes = {name: "ETCD_DR" if name in ours else "ETCDCTL" for name in pairs if name.isupper()}
    environment = {f"{prefix}_{name}": str(pairs[name]) for name, prefix in prefixes.items()}
    environment = {name.replace("ETCDCTL_TALOS", "TALOS"): value for name, value in environment.items()}
    return resolve_target(config(file) if file else None, flags, environment)


def waits(target: Target) -> tuple[float, ...]:
    """Return how long a connection, a question and a question of a health round may take."""
    etcd = target.require_etcd()
    return tuple(each.total_seconds() for each in (etcd.dial_timeout, etcd.request_timeout, target.health.timeout))


FACTS: dict[str, Callable[[Any], object]] = {
    "name": lambda target: target.name,
    "labels": lambda target: target.labels,
    "at": lambda target: target.etcd and ",".join(target.require_etcd().endpoints),
    "tls": lambda target: f"{target.etcd.cacert} {target.etcd.cert} {target.etcd.key}",
    "login": lambda target: f"{target.etcd.username}:{target.password}",
    "store": lambda target: str(target.require_store().directory.path),
    "waits": waits,
    "set": lambda target: " ".join(target.etcd.pods.model_dump(exclude_unset=True).values()),
    "platform": lambda target: target.platform,
    "talos": lambda target: target.talos and target.require_talos().model_dump(mode="json", exclude_unset=True),
    "unchecked": lambda target: target.etcd.insecure_skip_tls_verify,
}
READ = {
    "only cluster needs no name": (ONE, "", {"name": "prod", "at": "https://m1:1", "labels": {"site": "a"}}),
    "cluster by flag": (TWO, "cluster=lab", {"name": "lab"}),
    "cluster by variable": (TWO, "CLUSTER=lab", {"name": "lab"}),
    "flag before variable": (TWO, "cluster=prod CLUSTER=lab", {"name": "prod"}),
    "cluster of another store": (ONE, "cluster=gone store=/mnt/rescue", {"name": "gone", "at": None}),
    "a set is not the file's only cluster": (ONE, "statefulset=a/e ENDPOINTS=h:1", {"name": None, "at": ""}),
    "unless that is said": (ONE, "statefulset=a/e cluster=prod", {"at": "https://m1:1", "set": "a/e"}),
    "a set tells its cluster": (PODS, "STATEFULSET=a/e PODS_IMAGE=i", {"name": "prod", "set": "a/e i"}),
    "flags lie over a set": (PODS, "cluster=prod cacert=/x pods_context=c", {"tls": "/x None None", "set": "a/e c"}),
    "Talos alone is enough, and is the platform": (
        TALOS.replace("[10.0.0.1]", "'10.0.0.2, 10.0.0.3'"),
        "ENDPOINTS=h:1",
        {"platform": "talos", "at": None, "talos": {"nodes": ["10.0.0.2", "10.0.0.3"]}},
    ),
    "flags lie over Talos field by field": (
        TALOS.replace("{nodes", "{context: c, nodes"),
        "nodes=h",
        {"talos": {"context": "c", "nodes": ["h"]}},
    ),
    "variables redirect no talosconfig": (
        "",
        "talosconfig=/t ENDPOINTS=h:1",
        {"talos": {"config_file": "/t"}, "at": None},
    ),
    "talosctl's variable fills an empty place, as in a pod": ("", "TALOSCONFIG=/t", {"talos": {"config_file": "/t"}}),
    "an etcd that is named wins over it": ("", "TALOSCONFIG=/t endpoints=h:1", {"talos": None}),
    "empty name is none": ("", "cluster=", {"name": None}),
    "flags lie over the file one by one": (ONE, "cert=/c key=/k store=/usb", {"tls": "/ca /c /k", "store": "/usb"}),
    "its CA says that it speaks TLS": (ONE, "endpoints=h:1", {"at": "https://h:1", "tls": "/ca None None"}),
    "variables redirect no file": (ONE, "ENDPOINTS=h:1 CACERT=/x", {"at": "https://m1:1", "tls": "/ca None None"}),
    "what etcdctl has is enough": ("", f"ENDPOINTS=a:1,b:1 {TLS} {ROOT}", {"at": "https://a:1,https://b:1"}),
    "with its login": ("", f"ENDPOINTS=a:1 {ROOT} STORE=/s", {"login": "root:hunter2", "store": "/s"}),
    "plain without certificates": ("", "endpoints=h:1", {"at": "http://h:1", "waits": (3, 5, 3)}),
    "flag leaves the other variables": ("", f"endpoints=h:1 {TLS}\r", {"at": "https://h:1", "tls": "/ca /c /k"}),
    "and the login": ("", f"endpoints=h:1 {ROOT}", {"login": "root:hunter2"}),
    "flag replaces its variable": ("", "endpoints=https://h:1 ENDPOINTS=https://m1:1", {"at": "https://h:1"}),
    "password is for its own user": ("", f"endpoints=h:1 user=reader {ROOT}", {"login": "reader:None"}),
    "password for the flag's user": ("", "endpoints=h:1 user=reader PASSWORD=hunter2", {"login": "reader:hunter2"}),
    "password of nobody": ("", "endpoints=h:1 PASSWORD=hunter2", {"login": "None:None"}),
    "timeouts by variables": ("", f"ENDPOINTS=h:1 {WAITS}", {"waits": (1, 90, 90)}),
    "and by both": ("", f"endpoints=h:1 command_timeout=2s {WAITS}", {"waits": (1, 2, 2), "at": "https://h:1"}),
    "question waits for its connection": ("", "endpoints=h:1 dial_timeout=20s", {"waits": (20, 20, 20)}),
    "timeouts of flags lie over the file": (ONE, HASTY, {"waits": (3, 8, 8), "unchecked": True}),
    "those of variables do not": (ONE, f"{WAITS} DIAL_TIMEOUT=soon", {"waits": (3, 5, 3), "unchecked": False}),
}


@rows("file, said, facts", READ)
def test_target_is_what_was_said_nearest(file: str, said: str, facts: dict[str, object]) -> None:
    target = resolve(file, said)

    assert {name: FACTS[name](target) for name in facts} == facts
    assert "hunter2" not in repr(target)


NOT_CHECKED = "^TLS certificate verification is disabled"


@pytest.mark.parametrize(
    ("file", "said", "patterns"),
    [
        pytest.param("", f"endpoints=h:1 {TLS} {ROOT}", [], id="nothing was left out"),
        pytest.param(
            "",
            "endpoints=h:1 ENDPOINTS=m1:1 CACERT=/ca",
            ["_ENDPOINTS.*ETCDCTL_CACERT"],
            id="certificates may be another's",
        ),
        pytest.param(
            "",
            "endpoints=h:1 ENDPOINTS=m1:1 CACERT=/ca OTHER=x",
            ["_ENDPOINTS", "ETCDCTL_OTHER"],
            id="unknown variable",
        ),
        pytest.param(
            ONE, f"ENDPOINTS=h:1 CACERT=/ca {ROOT}", ["ETCDCTL_ENDPOINTS, ETCDCTL_USER"], id="variables beside a file"
        ),
        pytest.param(ONE, "ENDPOINTS=h:1", ["https://m1:1"], id="with what counts instead"),
        pytest.param(ONE, "ENDPOINTS=m1:1 CACERT=/ca", [], id="unless they say the same"),
        pytest.param(ONE, "endpoints=m1:1", [], id="member of the file"),
        pytest.param(ONE, "endpoints=h:1", ["cacert"], id="stranger to the file"),
        pytest.param("", f"endpoints=h:1 {WAITS}", [NOT_CHECKED], id="unchecked by variable"),
        pytest.param(
            ONE, f"{HASTY} DIAL_TIMEOUT=3000ms INSECURE_SKIP_TLS_VERIFY=false", [NOT_CHECKED], id="unchecked by flag"
        ),
        pytest.param(UNCHECKED, "", ["password"], id="unchecked by the file, with a password"),
        pytest.param(
            ONE,
            f"{WAITS} DIAL_TIMEOUT=soon",
            ["(?=.*_DIAL_)(?=.*_COMMAND_)(?=.*_INSECURE_)"],
            id="timeouts beside a file",
        ),
        pytest.param(TALOS, HASTY, ["--insecure-skip-tls-verify"], id="Talos is always checked"),
    ],
)
def test_what_does_not_count_or_is_not_checked_is_told(file: str, said: str, patterns: list[str]) -> None:
    for pattern, note in zip(patterns, resolve(file, said).etcd_notes, strict=True):
        assert re.search(pattern, note)
        assert "hunter2" not in note


def test_talos_waits_as_long_as_was_said() -> None:
    target = resolve(TALOS, HASTY)

    assert target.require_talos().request_timeout.total_seconds() == target.health.timeout.total_seconds() == 8


def test_recovery_is_as_patient_as_configured_and_never_hasty() -> None:
    """A slow link and a slow firmware have their time; a short timeout for health rounds does not cut a recovery."""
    slow = "talos: {nodes: 10.0.0.2, request_timeout: 40s, reboot_timeout: 1h}, snapshot: {stall_timeout: 3m}"
    hasty = "talos: {nodes: 10.0.0.2, request_timeout: 1s}"

    def limits(cluster: str) -> RecoveryLimits:
        target = resolve(ONE.replace(ETCD, cluster), "")
        return replace(recovery_limits(target), snapshot=TALOS_LIMITS.snapshot)

    asked = {"call_deadline": 40, "change_deadline": 120, "reboot_deadline": 3600, "stall_deadline": 180}
    assert limits(slow) == replace(TALOS_LIMITS, **asked)
    assert limits(hasty) == TALOS_LIMITS


REFUSED = {
    "one of several must be named": (TWO, "", UsageError, "2 clusters: prod, lab"),
    "typo is no new cluster": (ONE, "cluster=prdo", UsageError, "no such cluster in the configuration"),
    "IPv6 without brackets": ("", "endpoints=https://fd00:10::5:2379", UsageError, r"https://\[fd00:10::5\]:2379"),
    "and without a scheme": ("", "endpoints=fd00:10::5:2379", UsageError, r"http://\[fd00:10::5\]:2379"),
    "and of loopback": ("", "endpoints=::1:2379", UsageError, r"http://\[::1\]:2379"),
    "and without a port": ("", "endpoints=https://fd00:1:2:3:4:5:6:7", UsageError, r"//\[fd00:1:2:3:4:5:6:7\]:PORT"),
    "another set than the cluster's": (
        PODS,
        "cluster=prod STATEFULSET=b/e",
        ConfigError,
        "is already configured with the StatefulSet a/e",
    ),
    "no name of a set": ("", "statefulset=a/b/c", UsageError, "NAMESPACE/NAME"),
    "kubectl's word for a context": ("", "statefulset=a/e context=c", UsageError, "only to Talos"),
    "no endpoints, and no set": (
        ONE.replace("endpoints: [https://m1:1], ", ""),
        "",
        ConfigError,
        "endpoints is required",
    ),
    "store by flag": ("", "store=ftp://x", UsageError, ""),
    "store by variable": ("", "STORE=ftp://x", ConfigError, ""),
    "endpoints by flag": ("", "endpoints=nonsense:x:y", UsageError, ""),
    "endpoints by variable": ("", "ENDPOINTS=nonsense:x:y", ConfigError, ""),
    "no endpoints": ("", "endpoints=,", UsageError, ""),
    "certificate alone": ("", "endpoints=h:1 cert=/c", UsageError, ""),
    "password alone": ("", "ENDPOINTS=h:1 PASSWORD=x", ConfigError, ""),
    "password that every user can read": ("", "user=root:hunter2", UsageError, ""),
    "two passwords": ("", "USER=root:a PASSWORD=b", ConfigError, "ETCDCTL_USER"),
    "variable without a unit": ("", "ENDPOINTS=h:1 DIAL_TIMEOUT=5", ConfigError, "^ETCDCTL_DIAL_TIMEOUT: "),
    "neither yes nor no": ("", "ENDPOINTS=h:1 INSECURE_SKIP_TLS_VERIFY=maybe", ConfigError, "^ETCDCTL_INSECURE_SKIP"),
}
REFUSED |= {
    name: ("", f"cluster={name}", UsageError, "a cluster name must") for name in ("Prod", "a/b", "..", "x" * 64)
}
REFUSED |= {
    f"wait for {text}": ("", f"dial_timeout={text}", UsageError, "--dial-timeout: .*(use a value such as|too long)")
    for text in ("5", "soon", "", "-5s", "0s", "25h", "99999999999999h", "1e3s")
}


@rows("file, said, kind, pattern", REFUSED)
def test_what_does_not_fit_is_blamed_on_who_said_it(
    file: str, said: str, kind: type[EtcdDrError], pattern: str
) -> None:
    """A flag is a usage error, a variable a configuration error."""
    with pytest.raises(kind, match=pattern or None) as raised:
        resolve(file, said)

    assert "hunter2" not in f"{raised.value} {raised.value.next_step} {raised.value.context}"


@pytest.mark.parametrize(
    ("need", "words", "ways"),
    [
        pytest.param(Target.require_etcd, "no etcd endpoints", ["--endpoints"], id="etcd"),
        pytest.param(Target.require_talos, "Talos", ["--talosconfig"], id="Talos"),
        pytest.param(Target.require_store, "no store", ["--store"], id="store"),
        pytest.param(
            Target.require_recipients,
            "no recipient",
            ["etcd-dr keygen", "--no-encryption"],
            id="nothing is stored in clear unasked",
        ),
    ],
)
def test_what_is_missing_is_said_when_it_is_needed(
    need: Callable[[Target], object], words: str, ways: list[str]
) -> None:
    target = resolve("", "")

    with pytest.raises(ConfigError, match=words) as raised:
        need(target)

    assert all(way in raised.value.next_step for way in ways)


def test_recipients_of_the_command_line_replace_those_of_the_file() -> None:
    """Encrypting to somebody else as well would be a surprise."""
    assert resolve_encryption(config(ONE), {"recipient": ("age1flag",)}).recipients == ("age1flag",)
    assert not resolve_encryption(None, {"no_encryption": True}).enabled
    with pytest.raises(UsageError):
        resolve_target(None, {"no_encryption": True, "recipient": ("age1x",)}, {})


def test_identity_that_is_said_stands_beside_those_that_are_here(tmp_path: Path) -> None:
    """The break-glass machine has the key elsewhere; what the file names and is not there must not stop it."""
    here, gone, said = tmp_path / "here", tmp_path / "gone", tmp_path / "said"
    here.touch()
    file = config(ONE.replace("[/keys/file]", f"[{here}, {gone}]"))

    assert resolve_encryption(file, {}).identity_files == (here, gone)
    assert resolve_encryption(file, {"identity": (said,)}).identity_files == (here, said)


SYSTEMD = f"{ETCD}, control_plane: {{platform: systemd, nodes: [{{name: cp1}}]"


@pytest.mark.parametrize(
    ("cluster", "platform"),
    [
        pytest.param(
            ETCD.replace("}", ", cert: /var/lib/rancher/rke2/server/tls/etcd/client.crt, key: /k}"),
            "rke2",
            id="by its files",
        ),
        pytest.param(SYSTEMD + ", systemd: {unit: k3s.service}}", "k3s", id="by its unit"),
        pytest.param("watch: {store: own, token_file: /data/k3s/server/token}", "k3s", id="by its token"),
        pytest.param(SYSTEMD + "}", "systemd", id="etcd's own unit"),
        pytest.param(ETCD.replace("}", ", cert: /etc/etcd/client.crt, key: /k}"), "", id="other files"),
    ],
)
def test_distribution_is_known_so_that_its_own_commands_are_advised(cluster: str, platform: str) -> None:
    target = resolve(ONE.replace(ETCD, cluster), "")

    assert target.runs_on == platform
    assert (target.server is not None) == (platform in ("k3s", "rke2"))
