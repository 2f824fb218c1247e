"""`--config values.yaml` reads the `config:` section of the chart's values."""

import textwrap
from pathlib import Path

import pytest

from builders.command_line import CommandLine
from etcd_dr.config.layers import resolve_all, resolve_target
from etcd_dr.config.load import parse_config
from etcd_dr.errors import ConfigError

VALUES = """\
config:
  clusters:
    - name: prod
      store: backups
      etcd: {endpoints: "https://127.0.0.1:1", cacert: /etc/etcd-dr/pki/missing.crt}
  stores: [{name: backups, s3: {bucket: company-backups}}]
  encryption: {enabled: false}
etcdCertificates: {secretName: etcd-client}
storeCredentials: {secretName: etcd-dr-store}
env: {AWS_ENDPOINT_URL: "http://127.0.0.1:1"}
"""
CREDENTIALS = {"AWS_ACCESS_KEY_ID": "id", "AWS_SECRET_ACCESS_KEY": "secret"}
EXAMPLES = sorted(Path(__file__).parents[3].joinpath("deploy/examples").glob("*.yaml"))


def target_of(text, environment):
    return resolve_target(parse_config(text, environment, subject="values.yaml"), {}, environment)


@pytest.mark.parametrize("text", [VALUES, f"etcd-dr:\n{textwrap.indent(VALUES, '  ')}"], ids=["chart", "parent chart"])
def test_settings_apply_outside_the_pod(text):
    target = target_of(text, CREDENTIALS)

    assert target.name == "prod"
    assert target.etcd.cacert is None
    assert target.store_doubt is None
    assert target.store.s3.bucket == "company-backups"
    assert target.store.s3.endpoint == "http://127.0.0.1:1"


def test_values_are_found_under_the_alias_of_a_dependency():
    text = f"other: {{config: {{clusters: []}}}}\nbackups:\n{textwrap.indent(VALUES, '  ')}"

    assert target_of(text, CREDENTIALS).name == "prod"


def test_values_with_two_aliases_are_rejected():
    text = "".join(f"{alias}:\n{textwrap.indent(VALUES, '  ')}" for alias in ("first", "second"))

    with pytest.raises(ConfigError):
        target_of(text, CREDENTIALS)


def test_local_variables_take_precedence_over_the_variables_of_the_pod():
    assert target_of(VALUES, {**CREDENTIALS, "AWS_ENDPOINT_URL": "http://127.0.0.1:2"}).store.s3.endpoint is None


@pytest.mark.parametrize("example", EXAMPLES, ids=lambda path: path.name)
def test_example_values_are_valid(example):
    assert resolve_all(parse_config(example.read_text(), {}, subject=example.name))


@pytest.mark.parametrize(
    ("command", "secret", "remedy"),
    [("snapshot list", "etcd-dr-store", "AWS_ACCESS_KEY_ID"), ("members", "etcd-client", "--ssh-node ADDRESS")],
)
def test_first_error_names_the_secret_and_how_to_replace_it(tmp_path, command, secret, remedy):
    (tmp_path / "values.yaml").write_text(VALUES)

    result = CommandLine(tmp_path)(*command.split(), "--config", tmp_path / "values.yaml")

    assert result.status != 0
    assert f"in the Secret {secret}" in result.err
    assert remedy in result.err
