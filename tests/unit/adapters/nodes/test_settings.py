"""Reading etcd's settings from flags, variables and --config-file, and changing them to join a cluster."""

from __future__ import annotations

import subprocess
from dataclasses import replace
from pathlib import Path

import pytest

from etcd_dr.adapters.etcd_settings import (
    READ_CONFIG,
    EtcdConfigFile,
    EtcdSettings,
    config_to_join,
    locate_setting,
    wrapper_problem,
)
from etcd_dr.domain.nodes.etcd import parse_flags


def test_parses_flags_like_the_go_flag_package() -> None:
    """Flags have one or two dashes and an optional `=`. A flag without a value is true, and the last value wins."""
    command_line = "--client-cert-auth --name=a -name m1 --data-dir /d -wal-dir=/w"

    assert parse_flags(command_line.split()) == {
        "client-cert-auth": "true",
        "name": "m1",
        "data-dir": "/d",
        "wal-dir": "/w",
    }


def test_flags_override_variables_which_override_defaults() -> None:
    """Debian's unit and many custom units set nothing on the command line."""
    variables = {
        "ETCD_NAME": "b",
        "ETCD_DATA_DIR": "/d",
        "ETCD_INITIAL_ADVERTISE_PEER_URLS": "https://a:1, https://b:1",
    }

    launch = EtcdSettings(["--name=m1"], variables).launch()
    defaults = EtcdSettings([], {}).launch()

    assert launch.member_name == "m1"
    assert launch.data_dir == "/d"
    assert launch.peer_urls == ("https://a:1", "https://b:1")
    assert defaults.member_name == "default"
    assert defaults.data_dir == "default.etcd"
    assert defaults.client_urls == ("http://localhost:2379",)


def test_join_overrides_a_flag_with_a_flag_and_a_variable_with_a_variable() -> None:
    """etcd does not start if both a flag and a variable specify the same setting."""
    settings = EtcdSettings(["--initial-cluster=m1=https://a:2380"], {"ETCD_INITIAL_CLUSTER_STATE": "new"})

    join = settings.join_settings({"m1": ["https://a:2380"], "m2": ["https://b:2380", "https://c:2380"]})

    assert join.flags == ("--initial-cluster=m1=https://a:2380,m2=https://b:2380,m2=https://c:2380",)
    assert join.environment == {"ETCD_INITIAL_CLUSTER_STATE": "existing"}


@pytest.mark.parametrize(
    ("arguments", "variables", "added"),
    [
        pytest.param(["--discovery=http://d/1"], [], ["--discovery="], id="discovery URL"),
        pytest.param(["--discovery-srv", "example.com"], [], ["--discovery-srv="], id="DNS discovery"),
        pytest.param([], ["ETCD_DISCOVERY"], [], id="discovery variable"),
        pytest.param([], ["ETCD_DISCOVERY_ENDPOINTS", "ETCD_DISCOVERY_TOKEN"], [], id="v3 discovery variables"),
        pytest.param(["--proxy=on"], [], ["--proxy=off"], id="proxy mode"),
        pytest.param(["--proxy=off", "--discovery="], [], [], id="already disabled"),
    ],
)
def test_join_disables_discovery_and_proxy_mode(arguments: list[str], variables: list[str], added: list[str]) -> None:
    """etcd ignores bootstrap settings while it has data. Without data, it rejects multiple bootstrap methods."""
    empty = {} if arguments[:1] == ["--discovery-srv"] else {"ETCD_DISCOVERY_SRV": ""}
    settings = EtcdSettings(arguments, empty | dict.fromkeys(variables, "http://d/1"))

    join = settings.join_settings({"m1": ["http://a:2380"]})

    assert not settings.problem
    assert join.flags == ("--initial-cluster=m1=http://a:2380", "--initial-cluster-state=existing", *added)
    assert join.environment == dict.fromkeys(variables, "")


def test_reports_that_the_discovery_endpoints_flag_cannot_be_overridden() -> None:
    """etcd parses an empty --discovery-endpoints as a list with one address."""
    assert "must be removed" in EtcdSettings(["--discovery-endpoints=http://d", "--discovery-token=t"], {}).problem


def test_join_changes_only_the_bootstrap_settings_of_a_config_file() -> None:
    """The file must change, because etcd ignores flags and variables if it has a config file."""
    text = b"Name: m1\ninitial-cluster-state: new\ndiscovery:\thttp://d/1\npeer-transport-security: {cert-file: /p}\n"

    changed = config_to_join(text, {"m1": ["http://a:2380"]})

    assert EtcdConfigFile.parse("/e", changed).settings == {
        "name": "m1",
        "peer-cert-file": "/p",
        "initial-cluster": "m1=http://a:2380",
        "initial-cluster-state": "existing",
    }
    assert config_to_join(changed, {"m1": ["http://a:2380"]}) == changed


def test_a_config_file_that_an_earlier_release_changed_to_join_stays_identical() -> None:
    members = {"m1": ["http://a:2380"]}
    settings = config_to_join(b"name: m1\n", members).partition(b"\n")[2]
    earlier = b"# Changed by etcd-dr, so that this member could join. The file as it was lies beside it.\n" + settings

    assert config_to_join(earlier, members) == earlier


@pytest.mark.parametrize(
    ("arguments", "environment", "is_forced"),
    [
        (["--force-new-cluster"], {}, True),
        (["-force-new-cluster=1"], {}, True),
        (["--force-new-cluster", "--name", "m1"], {}, True),
        (["--force-new-cluster", "false"], {}, True),
        ([], {"ETCD_FORCE_NEW_CLUSTER": "true"}, True),
        (["--force-new-cluster=false"], {}, False),
        ([], {"ETCD_FORCE_NEW_CLUSTER": "0"}, False),
        ([], {}, False),
    ],
)
def test_detects_force_new_cluster_in_flags_and_variables(
    arguments: list[str], environment: dict[str, str], is_forced: bool
) -> None:
    """A boolean flag does not consume the next argument."""
    launch = EtcdSettings(["--name=m1", *arguments], environment).launch()

    assert bool(launch.forces_new_cluster) is is_forced
    assert launch.force_flag_file == ""
    assert launch.member_name == "m1"


def test_config_file_overrides_all_flags_and_variables() -> None:
    settings = EtcdSettings(["--config-file=/etc/etcd.yml", "--data-dir=/flag"], {"ETCD_NAME": "variable"})
    text = "name: m1\ndata-dir: /data\n# force-new-cluster: true\nforce-new-cluster: true\n"

    with_config = replace(settings, config=EtcdConfigFile.parse("/etc/etcd.yml", text.encode()))

    assert with_config.launch().member_name == "m1"
    assert with_config.launch().data_dir == "/data"
    assert with_config.launch(files={"/etc/etcd.yml": text}).forces_new_cluster == "/etc/etcd.yml, line 4"
    assert with_config.launch(files={"/etc/etcd.yml": text}).force_flag_file == "/etc/etcd.yml"
    assert with_config.signature == "config-file=/etc/etcd.yml"


@pytest.mark.parametrize("script_output", ["missing", "denied", "directory", "other", ""])
def test_data_directory_is_unknown_if_the_config_file_is_unreadable(script_output: str) -> None:
    """etcd ignores the flags in this case, so neither they nor the defaults identify the data directory."""
    settings = EtcdSettings(["--config-file=/etc/etcd.yml", "--data-dir=/flag"], {})

    unread = replace(settings, config=EtcdConfigFile.from_script_output("/etc/etcd.yml", script_output.encode()))

    assert not settings.knows_data_dir
    assert not unread.knows_data_dir
    assert "/etc/etcd.yml" in unread.unknown_reason


def test_defaults_apply_with_an_empty_config_file() -> None:
    settings = replace(EtcdSettings(["--config-file=/e"], {}), config=EtcdConfigFile.parse("/e", b"# nothing yet\n"))

    assert settings.knows_data_dir
    assert settings.launch().data_dir == "default.etcd"


def test_reports_ignored_settings_only_if_the_effective_value_differs() -> None:
    """A flag that matches the file or the default is harmless. Flags with an unknown default are not reported."""
    text = b"name: m1\nquota-backend-bytes: 8\ninitial-cluster: a=http://a:1,b=http://b:1\n"
    text += b"client-transport-security: {cert-file: /a}"
    flags = "--config-file=/e --name=m1 --data-dir=/flag --cert-file=/b --snapshot-count=7 --auto-tls=false"
    variables = {"ETCD_QUOTA_BACKEND_BYTES": "9", "ETCD_INITIAL_CLUSTER": "b=http://b:1,a=http://a:1"}

    settings = replace(EtcdSettings(flags.split(), variables), config=EtcdConfigFile.parse("/e", text))

    assert set(settings.ignored) == {
        "--data-dir=/flag (effective value: m1.etcd)",
        "--cert-file=/b (effective value: /a)",
        "ETCD_QUOTA_BACKEND_BYTES=9 (effective value: 8)",
    }
    assert EtcdSettings(["--data-dir=/flag"], variables).ignored == ()


def test_locates_the_last_effective_occurrence_of_a_setting() -> None:
    """Comments and longer names do not match."""
    files = {
        "/lib/etcd.service": "ExecStart=/usr/bin/etcd --force-new-cluster",
        "/etc/default/etcd": "A=1\nETCD_FORCE_NEW_CLUSTER=1\n#ETCD_FORCE_NEW_CLUSTER=1\nMY_ETCD_FORCE_NEW_CLUSTER=x",
    }

    assert locate_setting("force-new-cluster", files) == ("/etc/default/etcd", 2)
    assert locate_setting("force-new-cluster", {"/x": "--force-new-cluster-bump-amount=3"}) is None


@pytest.mark.parametrize(
    ("script", "has_problem"),
    [
        ("", False),
        ('#!/bin/sh\nulimit -n 65536\nexec /opt/etcd/etcd.real "$@"\n', False),
        ('#!/bin/sh\n"$HERE"/etcd --logger=zap "$@"\n', False),
        ('#!/bin/bash\nexec env -i PATH=$PATH $(cat /etc/etcd.env) etcd "$@"\n', True),
        ('#!/bin/bash\n/usr/bin/docker run --env-file=/etc/etcd.env \\\n  quay.io/etcd:v3 etcd "$@"\n', True),
        ("#!/bin/sh\nexec /usr/bin/etcd --name=m1\n", True),
    ],
)
def test_detects_wrapper_scripts_that_may_not_pass_settings_to_etcd(script: str, has_problem: bool) -> None:
    """A wrapper is safe only if it runs etcd directly and passes all of its arguments."""
    assert bool(wrapper_problem("/usr/local/bin/etcd", script.encode())) is has_problem


@pytest.mark.parametrize(
    ("text", "settings"),
    [
        pytest.param(
            "client-transport-security: {cert-file: /c, client-cert-auth: true}\npeer-transport-security: {cert-file: /p}",
            {"cert-file": "/c", "client-cert-auth": "true", "peer-cert-file": "/p"},
            id="client and peer TLS sections",
        ),
        pytest.param("log-outputs: [stderr, /log]", {"log-outputs": "stderr,/log"}, id="list"),
        pytest.param("wal-dir:\nother-section: {name: x}", {}, id="empty value and unknown section"),
        pytest.param("force-new-cluster: false", {"force-new-cluster": "false"}, id="false"),
        *[
            pytest.param(f"force-new-cluster: {word}", {"force-new-cluster": "true"}, id=word)
            for word in ("true", "True", "yes", "on", "y", "Y")
        ],
        pytest.param("name:\ta", {"name": "a"}, id="a tab"),
        pytest.param("NAME: a", {"name": "a"}, id="uppercase key"),
        pytest.param("name: a\n---\nname: b", {"name": "a"}, id="a second document"),
        pytest.param("---\nname: a  # mine", {"name": "a"}, id="a comment"),
        pytest.param("\ufeffname: 'y'", {"name": "y"}, id="a byte order mark, and quotes"),
        pytest.param("name: 12:30:45", {"name": "12:30:45"}, id="a time"),
        pytest.param("name: 2026-12-21", {"name": "2026-12-21"}, id="a date"),
        pytest.param("name: a\r\n", {"name": "a"}, id="a carriage return"),
    ],
)
def test_parses_a_config_file_like_etcd_3_5_and_uses_flag_names(text: str, settings: dict[str, str]) -> None:
    """Rejecting a valid file would hide the data directory, or a force-new-cluster that removes the other members."""
    assert EtcdConfigFile.parse("/e", text.encode()).settings == settings


@pytest.mark.parametrize(
    ("text", "line", "problem"),
    [
        (b"name: m1\nlogger: zap\n\tdata-dir = x\n", 3, "line 3"),
        (b"name: a\npeer-transport-security:\n\tcert-file: x", 3, "line 3"),
        (b"just words", None, "not a YAML mapping"),
        (b"- name: m1", None, "not a YAML mapping"),
        (b"\xff\xfe\x00\xd8", None, "not a text file"),
    ],
)
def test_invalid_config_file_reports_the_problem_and_its_line(text: bytes, line: int | None, problem: str) -> None:
    config = EtcdConfigFile.parse("/e", text)

    assert config.settings is None
    assert config.fault is not None
    assert config.fault.line == line
    assert problem in config.fault.problem


def test_read_script_distinguishes_a_missing_file_from_other_failures(tmp_path: Path) -> None:
    (tmp_path / "etcd.yml").write_text("name: m1\n")

    def read(name: str) -> EtcdConfigFile:
        result = subprocess.run(["sh", "-euc", READ_CONFIG, "sh", tmp_path / name], capture_output=True, check=True)
        return EtcdConfigFile.from_script_output(name, result.stdout)

    missing = read("gone/etcd.yml").fault
    directory = read(".").fault
    no_output = EtcdConfigFile.from_script_output("/e", b"").fault

    assert read("etcd.yml").settings == {"name": "m1"}
    assert missing.problem == "does not exist"
    assert directory.problem == "is a directory"
    assert missing.is_missing is True
    assert directory.is_missing is False
    assert no_output.is_missing is False
