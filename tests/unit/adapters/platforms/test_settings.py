"""etcd's settings from its command line, its environment and its --config-file, and what makes it join."""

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


def test_flags_are_read_as_gos_package_reads_them() -> None:
    """One dash or two, with = or without; one without a value is on, and the last one counts."""
    words = "--client-cert-auth --name=a -name m1 --data-dir /d -wal-dir=/w"

    assert parse_flags(words.split()) == {"client-cert-auth": "true", "name": "m1", "data-dir": "/d", "wal-dir": "/w"}


def test_environment_counts_where_no_flag_is_and_etcds_defaults_where_neither() -> None:
    """Debian's and many hand-made units set nothing on the command line."""
    variables = {
        "ETCD_NAME": "b",
        "ETCD_DATA_DIR": "/d",
        "ETCD_INITIAL_ADVERTISE_PEER_URLS": "https://a:1, https://b:1",
    }

    launch, bare = EtcdSettings(["--name=m1"], variables).launch(), EtcdSettings([], {}).launch()

    assert (launch.member_name, launch.data_dir, launch.peer_urls) == ("m1", "/d", ("https://a:1", "https://b:1"))
    assert (bare.member_name, bare.data_dir, bare.client_urls) == (
        "default",
        "default.etcd",
        ("http://localhost:2379",),
    )


def test_joining_changes_a_setting_where_it_was_made() -> None:
    """etcd refuses to start when a flag and a variable say the same thing."""
    settings = EtcdSettings(["--initial-cluster=m1=https://a:2380"], {"ETCD_INITIAL_CLUSTER_STATE": "new"})

    how = settings.join_settings({"m1": ["https://a:2380"], "m2": ["https://b:2380", "https://c:2380"]})

    assert how.flags == ("--initial-cluster=m1=https://a:2380,m2=https://b:2380,m2=https://c:2380",)
    assert how.environment == {"ETCD_INITIAL_CLUSTER_STATE": "existing"}


@pytest.mark.parametrize(
    ("arguments", "variables", "added"),
    [
        pytest.param(["--discovery=http://d/1"], [], ["--discovery="], id="a URL"),
        pytest.param(["--discovery-srv", "example.com"], [], ["--discovery-srv="], id="DNS"),
        pytest.param([], ["ETCD_DISCOVERY"], [], id="a variable"),
        pytest.param([], ["ETCD_DISCOVERY_ENDPOINTS", "ETCD_DISCOVERY_TOKEN"], [], id="two of them"),
        pytest.param(["--proxy=on"], [], ["--proxy=off"], id="a proxy"),
        pytest.param(["--proxy=off", "--discovery="], [], [], id="all is off already"),
    ],
)
def test_joining_ends_what_was_for_the_first_start(
    arguments: list[str], variables: list[str], added: list[str]
) -> None:
    """etcd refuses to be told of its cluster in two ways, and has looked at neither as long as it had data."""
    empty = {} if arguments[:1] == ["--discovery-srv"] else {"ETCD_DISCOVERY_SRV": ""}
    settings = EtcdSettings(arguments, empty | dict.fromkeys(variables, "http://d/1"))

    how = settings.join_settings({"m1": ["http://a:2380"]})

    assert not settings.problem
    assert how.flags == ("--initial-cluster=m1=http://a:2380", "--initial-cluster-state=existing", *added)
    assert how.environment == dict.fromkeys(variables, "")


def test_flag_that_no_other_flag_ends_is_a_problem() -> None:
    """An empty --discovery-endpoints counts as one address."""
    assert "must be removed" in EtcdSettings(["--discovery-endpoints=http://d", "--discovery-token=t"], {}).problem


def test_config_file_is_changed_to_join() -> None:
    """Whatever is added beside it is ignored. It says the same as before, but for how the cluster is found."""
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
def test_forced_new_cluster_is_seen_however_it_is_set(
    arguments: list[str], environment: dict[str, str], is_forced: bool
) -> None:
    """A switch takes no word after it; a variable counts as a flag does."""
    launch = EtcdSettings(["--name=m1", *arguments], environment).launch()

    assert bool(launch.forces_new_cluster) is is_forced
    assert launch.force_flag_file == ""
    assert launch.member_name == "m1"


def test_config_file_counts_alone() -> None:
    """etcd passes over every flag and variable beside it; one that cannot be read tells no data directory."""
    settings = EtcdSettings(["--config-file=/etc/etcd.yml", "--data-dir=/flag"], {"ETCD_NAME": "variable"})
    text = "name: m1\ndata-dir: /data\n# force-new-cluster: true\nforce-new-cluster: true\n"

    read = replace(settings, config=EtcdConfigFile.parse("/etc/etcd.yml", text.encode()))

    assert (read.launch().member_name, read.launch().data_dir) == ("m1", "/data")
    assert read.launch(files={"/etc/etcd.yml": text}).forces_new_cluster == "/etc/etcd.yml, line 4"
    assert read.launch(files={"/etc/etcd.yml": text}).force_flag_file == "/etc/etcd.yml"
    assert read.signature == "config-file=/etc/etcd.yml"


@pytest.mark.parametrize("why", ["missing", "denied", "directory", "other", ""])
def test_flags_beside_a_config_file_that_was_not_read_tell_nothing(why: str) -> None:
    """etcd would not look at them; so neither they nor the defaults say where its data is."""
    settings = EtcdSettings(["--config-file=/etc/etcd.yml", "--data-dir=/flag"], {})

    unread = replace(settings, config=EtcdConfigFile.from_script_output("/etc/etcd.yml", why.encode()))

    assert not settings.knows_data_dir
    assert not unread.knows_data_dir
    assert "/etc/etcd.yml" in unread.unknown_reason


def test_empty_config_file_leaves_the_defaults() -> None:
    """As etcd has it: there is a file, and nothing is set in it."""
    settings = replace(EtcdSettings(["--config-file=/e"], {}), config=EtcdConfigFile.parse("/e", b"# nothing yet\n"))

    assert settings.knows_data_dir
    assert settings.launch().data_dir == "default.etcd"


def test_ignored_settings_are_those_that_differ_from_what_is_in_force() -> None:
    """Flags that say the same as the file, or as the default, mislead nobody; unknown defaults are not guessed."""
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


def test_place_of_a_setting_is_the_last_that_counts() -> None:
    """Comments and longer names are none."""
    files = {
        "/lib/etcd.service": "ExecStart=/usr/bin/etcd --force-new-cluster",
        "/etc/default/etcd": "A=1\nETCD_FORCE_NEW_CLUSTER=1\n#ETCD_FORCE_NEW_CLUSTER=1\nMY_ETCD_FORCE_NEW_CLUSTER=x",
    }

    assert locate_setting("force-new-cluster", files) == ("/etc/default/etcd", 2)
    assert locate_setting("force-new-cluster", {"/x": "--force-new-cluster-bump-amount=3"}) is None


@pytest.mark.parametrize(
    ("script", "hides"),
    [
        ("", False),
        ('#!/bin/sh\nulimit -n 65536\nexec /opt/etcd/etcd.real "$@"\n', False),
        ('#!/bin/sh\n"$HERE"/etcd --logger=zap "$@"\n', False),
        ('#!/bin/bash\nexec env -i PATH=$PATH $(cat /etc/etcd.env) etcd "$@"\n', True),
        ('#!/bin/bash\n/usr/bin/docker run --env-file=/etc/etcd.env \\\n  quay.io/etcd:v3 etcd "$@"\n', True),
        ("#!/bin/sh\nexec /usr/bin/etcd --name=m1\n", True),
    ],
)
def test_script_that_may_keep_settings_from_etcd(script: str, hides: bool) -> None:
    """Only one that starts etcd itself with all its arguments hands on what is set outside."""
    assert bool(wrapper_problem("/usr/local/bin/etcd", script.encode())) is hides


@pytest.mark.parametrize(
    ("text", "settings"),
    [
        pytest.param(
            "client-transport-security: {cert-file: /c, client-cert-auth: true}\npeer-transport-security: {cert-file: /p}",
            {"cert-file": "/c", "client-cert-auth": "true", "peer-cert-file": "/p"},
            id="TLS stands in two sections",
        ),
        pytest.param("log-outputs: [stderr, /log]", {"log-outputs": "stderr,/log"}, id="lists are written with commas"),
        pytest.param("wal-dir:\nother-section: {name: x}", {}, id="what is empty or another's is none"),
        pytest.param("force-new-cluster: false", {"force-new-cluster": "false"}, id="false"),
        *[
            pytest.param(f"force-new-cluster: {word}", {"force-new-cluster": "true"}, id=word)
            for word in ("true", "True", "yes", "on", "y", "Y")
        ],
        pytest.param("name:\ta", {"name": "a"}, id="a tab"),
        pytest.param("NAME: a", {"name": "a"}, id="capitals"),
        pytest.param("name: a\n---\nname: b", {"name": "a"}, id="a second document"),
        pytest.param("---\nname: a  # mine", {"name": "a"}, id="a comment"),
        pytest.param("\ufeffname: 'y'", {"name": "y"}, id="a byte order mark, and quotes"),
        pytest.param("name: 12:30:45", {"name": "12:30:45"}, id="a time"),
        pytest.param("name: 2026-12-21", {"name": "2026-12-21"}, id="a date"),
        pytest.param("name: a\r\n", {"name": "a"}, id="a carriage return"),
    ],
)
def test_config_file_is_read_as_etcd_3_5_reads_it_under_the_names_of_flags(text: str, settings: dict[str, str]) -> None:
    """Whatever is taken for no YAML hides where the data is, or a flag that throws the other members out."""
    assert EtcdConfigFile.parse("/e", text.encode()).settings == settings


@pytest.mark.parametrize(
    ("text", "line", "word"),
    [
        (b"name: m1\nlogger: zap\n\tdata-dir = x\n", 3, "line 3"),
        (b"name: a\npeer-transport-security:\n\tcert-file: x", 3, "line 3"),
        (b"just words", None, "not a YAML mapping"),
        (b"- name: m1", None, "not a YAML mapping"),
        (b"\xff\xfe\x00\xd8", None, "not a text file"),
    ],
)
def test_what_is_no_config_has_no_settings(text: bytes, line: int | None, word: str) -> None:
    """With the line, where there is one to correct."""
    config = EtcdConfigFile.parse("/e", text)

    assert config.settings is None
    assert config.fault is not None
    assert (config.fault.line, word in config.fault.problem) == (line, True)


def test_config_file_is_read_on_a_node_whose_silence_is_no_missing_file(tmp_path: Path) -> None:
    (tmp_path / "etcd.yml").write_text("name: m1\n")

    def read(name: str) -> EtcdConfigFile:
        done = subprocess.run(["sh", "-euc", READ_CONFIG, "sh", tmp_path / name], capture_output=True, check=True)
        return EtcdConfigFile.from_script_output(name, done.stdout)

    gone, directory, silent = (
        read("gone/etcd.yml").fault,
        read(".").fault,
        EtcdConfigFile.from_script_output("/e", b"").fault,
    )

    assert read("etcd.yml").settings == {"name": "m1"}
    assert (gone.problem, directory.problem) == ("does not exist", "is a directory")
    assert (gone.is_missing, directory.is_missing, silent.is_missing) == (True, False, False)
