"""What `helm install` prints: commands that work as they stand, in the cluster and on another machine."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
from pathlib import Path
from typing import Any

import pyrage
import pytest
import yaml

from etcd_dr.config import parse_config, resolve_all
from etcd_dr.config.load import named_files
from real.chart_rig import CHART, EXAMPLES, Chart, manifests
from real.peers.s3_server import ADMIN
from real.peers.weed import WeedS3

_KUBECTL = """\
#!{python}
# Answers as the API server would after `helm install`: jsonpath of one key, and files of the pod.
import base64, json, re, sys
objects = json.load(open({objects!r}))
words = sys.argv[1:]
if "exec" in words:
    assert words[-2] == "cat"
    sys.exit(print("of the pod", end=""))
kind, name = words[words.index("get") + 1 :][:2]
key = re.fullmatch(r"jsonpath=[{{][.]data[.](.+)[}}]", words[-1])[1].replace("\\\\.", ".")
value = objects[kind][name][key]
print(value if kind == "configmap" else base64.b64encode(value.encode()).decode(), end="")
"""
_OTHERS = ("kubeadm-host-certificates", "external-etcd")
Secrets = dict[str, dict[str, str]]
_SECRETS: Secrets = {
    "etcd-client": {"ca.crt": "ca", "tls.crt": "certificate", "tls.key": "key"},
    "etcd-dr-store": {"access-key": "id", "secret-key": "word"},
}


def notes(chart: Chart, values: Path, *words: str) -> tuple[str, dict[str, Any]]:
    """Return what is printed, and the ConfigMap that is made."""
    command = ("install", "etcd-dr", CHART, "--dry-run=client", "--values", values, "--namespace", "etcd-dr", *words)
    done = chart.run(*command)
    assert done.returncode == 0, done.stderr
    manifest, _, said = done.stdout.partition("NOTES:")
    [config_map] = [each for each in manifests(manifest.partition("MANIFEST:")[2]) if each["kind"] == "ConfigMap"]
    return said, config_map


def commands(said: str, begin: str, end: str) -> str:
    """Return the commands that are printed between two sentences."""
    between = said.partition(begin)[2].partition(end)[0]
    return "\n".join(line for line in between.splitlines() if line.startswith("  "))


def fetch(said: str, config_map: dict[str, Any], directory: Path, secrets: Secrets) -> Path:
    """Do what the notes say on another machine, of which `directory` is all; return where it led."""
    objects = directory / "objects.json"
    objects.write_text(json.dumps({"secret": secrets, "configmap": {"etcd-dr": config_map["data"]}}))
    kubectl = directory / "bin" / "kubectl"
    kubectl.parent.mkdir()
    kubectl.write_text(_KUBECTL.format(python=sys.executable, objects=str(objects)))
    kubectl.chmod(0o755)
    printed = commands(said, "On the machine from which you would recover", "Write the page")
    environ = {"PATH": f"{kubectl.parent}:{os.environ['PATH']}"}
    subprocess.run(["sh", "-euc", printed], cwd=directory, env=environ, check=True)
    [made] = directory.glob("etcd-dr-*")
    return made


@pytest.mark.quick
@pytest.mark.parametrize("example", [*(pytest.param(name, marks=pytest.mark.slow) for name in _OTHERS), "talos"])
def test_configuration_can_be_taken_to_another_machine(chart: Chart, tmp_path: Path, example: str) -> None:
    """The printed commands fetch it with every file that it names, and nobody else can read them."""
    made = fetch(*notes(chart, EXAMPLES[example]), tmp_path, _SECRETS)

    config = parse_config((made / "etcd-dr.yaml").read_text(), {}, subject="taken")
    files = [path for target in resolve_all(config) for _, path in named_files(target)]
    assert files
    assert all(path.is_relative_to(made) and path.read_text() for path in files)
    assert all(path.stat().st_mode & 0o077 == 0 for path in made.rglob("*"))


def test_kit_is_made_where_it_is_needed(chart: Chart, tmp_path: Path, s3_server: WeedS3, s3_bucket: str) -> None:
    """The commands as they are printed, with nothing of the cluster at hand; only the name of the key is filled in."""
    identity = pyrage.x25519.Identity.generate()
    (tmp_path / "etcd-dr.key").write_text(str(identity))
    values = yaml.safe_load(EXAMPLES["kubeadm"].read_text())
    values["config"]["encryption"]["recipients"] = [str(identity.to_public())]
    values["config"]["stores"][0]["s3"] |= {"bucket": s3_bucket, "endpoint": s3_server.endpoint}
    (tmp_path / "values.yaml").write_text(yaml.safe_dump(values))
    keys = {"access-key": ADMIN.access_key, "secret-key": ADMIN.secret_key}
    said, config_map = notes(chart, tmp_path / "values.yaml")
    made = fetch(said, config_map, tmp_path, {**_SECRETS, "etcd-dr-store": keys})

    create, check = commands(said, "Write the page", "Nobody is told").splitlines()
    environ = {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}", "HOME": str(tmp_path)}
    created = subprocess.run(["sh", "-c", create], cwd=made, env=environ, capture_output=True, text=True, check=False)
    line = check.replace("IDENTITY", "../etcd-dr.key")
    checked = subprocess.run(["sh", "-c", line], cwd=made, env=environ, capture_output=True, text=True, check=False)

    assert "export AWS_ACCESS_KEY_ID=" not in said
    assert created.returncode == 0, created.stderr
    assert (made / "kit" / "RECOVER.md").is_file()
    assert "no proven snapshot" in checked.stdout, checked.stdout + checked.stderr
    assert re.search(r"^files +passed", checked.stdout, re.MULTILINE), checked.stdout


@pytest.mark.quick
def test_notes_say_what_to_keep_outside(chart: Chart) -> None:
    """Bucket, key, configuration, command, and on Talos the talosconfig; with commands that can be pasted."""
    said, _ = notes(chart, EXAMPLES["talos"])

    kept = ("company-backups", "age identity", "etcdutl", "os:admin", "etcd-dr.yaml kit check", "get tsa etcd-dr-talos")
    assert [each for each in kept if each not in said] == []


def test_commands_name_one_of_several_clusters(chart: Chart) -> None:
    """The program would ask which one is meant."""
    said, _ = notes(chart, EXAMPLES["external-etcd"])

    commands = re.findall(r"etcd-dr.* (?:snapshot list|kit create kit)$", said, re.MULTILINE)

    assert ["--cluster prod" in each for each in commands] == [True, True]
    assert "export AWS_ACCESS_KEY_ID=" in said, "where the pod has no keys, the machine outside needs some"
