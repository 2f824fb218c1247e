"""Keys of the v2 API on a real etcd: no snapshot contains them, and a recovery discards them only with consent."""

from __future__ import annotations

import json

import pytest

from etcd_dr.adapters.programs import free_ports
from etcd_dr.domain.operator.recovery_requests import plan_fields
from etcd_dr.domain.recovery.execution.journal import parse_plan_file
from fakes.polling import eventually
from real.doc_blocks import code_blocks
from real.key_holders import MANUAL, HolderSite

pytestmark = pytest.mark.suite("clients")

CONSENT = ("--ignore-check", "etcd.v2_keys")
_CURL_WITH_TLS = """\
curl() { command curl --silent --noproxy '*' --cacert "$ETCDCTL_CACERT" --cert "$ETCDCTL_CERT" --key "$ETCDCTL_KEY" "$@"; }
"""


class V2Site(HolderSite):
    def curl(self, script):
        return self.run_script(_CURL_WITH_TLS + script.replace("http://127.0.0.1:2379", self.cluster.endpoints[0]))

    def request(self, method, path, data=""):
        return self.curl(f"curl -X {method} -d '{data}' 'http://127.0.0.1:2379/v2/keys{path}'")

    def v2_value(self, key):
        return json.loads(self.curl(f"curl http://127.0.0.1:2379/v2/keys{key}")).get("node", {}).get("value")

    def said(self, *arguments):
        result = self.cli(*arguments)
        return " ".join((result.out + result.err).split())


@pytest.fixture
def start_site(fresh_cluster, tmp_path, stock_tools):
    def start(*flags, size=1):
        site = V2Site(fresh_cluster(size=size, flags=("--enable-v2", *flags)), tmp_path, stock_tools)
        site.etcdctl("put", "/shop/price", "10")
        return site

    return start


def manual_script(word):
    [script] = [block for block in code_blocks(MANUAL) if word in block]
    return script


@pytest.mark.suite("integration")
@pytest.mark.every_etcd(before=(3, 6))
def test_every_command_says_that_the_keys_are_not_covered_and_a_rollback_needs_consent(start_site):
    site = start_site()
    flags = () if site.cluster.binaries.release >= (3, 5, 10) else ("--no-bump",)
    site.request("PUT", "/network/config", "value=x")

    assert "no snapshot contains (under /network)" in site.said("snapshot", "save")
    site.snapshot = site.save()
    for command in ("snapshot show", "drill run", "status", "status health", "status readiness"):
        assert "keys in the v2 API, which no snapshot contains" in site.said(*command.split()), command
    assert site.said("status", "--verbose").count("code: etcd.v2_keys") == 1
    dry_run = site.cli("restore", "--dry-run", "-o", "json", *flags).document
    assert {check["name"]: check["result"] for check in dry_run["checks"]}["etcd.v2_keys"] == "warning"
    plan_file = site.plan("--snapshot", site.snapshot, "--allow-data-loss", *flags)
    plan = parse_plan_file(plan_file.read_bytes(), subject="plan")
    assert plan.chosen.loss.text.startswith("all keys of the v2 API (under /network)")
    assert "/v2/keys/?recursive=true" in str(plan_fields(plan)["plan"].notes)
    for command in (["restore", site.snapshot, "--allow-data-loss", *flags], ["recover", "run", "--plan", plan_file]):
        error = site.cli(*command, "--yes", "-o", "json").error
        assert "/v2/keys/?recursive=true" in error["next_step"]
        assert " ".join(CONSENT) in error["next_step"]
    assert site.v2_value("/network/config") == "x"

    report = site.roll_back(*CONSENT, *flags)

    assert site.v2_value("/network/config") is None
    assert any("v2 API" in task for task in report["afterwards"])


def test_undo_states_which_keys_it_discards_and_which_it_does_not_bring_back(start_site):
    site = start_site()
    site.request("PUT", "/network/config", "value=x")
    site.snapshot = site.save()
    site.etcdctl("put", "/shop/price", "11")
    site.roll_back(*CONSENT)
    site.request("PUT", "/service/leader", "value=y")

    undone = site.cli("recover", "undo", "--allow-data-loss", "--yes", *CONSENT, "-o", "json")

    assert undone.status == 0, undone.err
    assert "does not restore the keys of the v2 API" in undone.document["selection_warnings"][0]
    assert "all keys of the v2 API (under /service)" in json.dumps(undone.document["report"])
    assert site.v2_value("/network/config") is None


def test_consent_is_a_question_at_a_terminal(start_site):
    site = start_site()
    site.request("PUT", "/network/config", "value=x")
    site.snapshot = site.save()

    with site.spawn("restore", site.snapshot, "--allow-data-loss") as terminal:
        terminal.answer("Discard the keys of the v2 API", "no")
        assert terminal.status_after("--ignore-check") != 0
    assert site.v2_value("/network/config") == "x"
    with site.spawn("restore", site.snapshot, "--allow-data-loss") as terminal:
        terminal.answer("Discard the keys of the v2 API", "yes")
        terminal.sendline(terminal.confirmation())
        assert terminal.status_after("recovered and verified") == 0


@pytest.mark.parametrize("is_stopped", [False, True], ids=["running", "stopped"])
@pytest.mark.parametrize("snapshot_count", [2, 100_000], ids=["raft snapshot", "wal"])
def test_flag_without_keys_raises_no_alarm(start_site, snapshot_count, is_stopped):
    site = start_site(f"--snapshot-count={snapshot_count}", size=3)
    site.request("PUT", "/network/config", "value=x")
    site.request("PUT", "/service/orders/leader", "value=x")
    site.request("PUT", "/empty", "dir=true")
    site.request("PUT", "/probe", "value=x&ttl=1")
    eventually(lambda: site.v2_value("/probe") is None, interval_seconds=0.3)
    site.request("DELETE", "/network/config")
    site.request("DELETE", "/service?recursive=true")
    assert "v2" not in site.said("snapshot", "save") + site.said("status", "--verbose").replace("--enable-v2", "")
    site.wipe("m2", "m3")
    if is_stopped:
        site.stop("m1")

    assert "v2 API" not in json.dumps(site.recover())


def test_hidden_keys_of_a_running_member_need_consent(start_site):
    site = start_site()
    site.request("PUT", "/_app/config", "value=x")

    assert (
        "(under /_app)" in site.cli("restore", site.save(), "--allow-data-loss", "--yes", "-o", "json").error["message"]
    )


def test_keys_that_appear_after_the_plan_stop_the_recovery(start_site):
    site = start_site()
    plan = site.plan("--snapshot", site.save(), "--allow-data-loss")
    site.request("PUT", "/network/config", "value=x")

    assert "has keys in the v2 API" in site.said("recover", "run", "--plan", plan, "--yes")
    assert site.v2_value("/network/config") == "x"


def test_restore_after_a_disk_loss_needs_no_consent_and_says_what_is_missing(start_site):
    site = start_site()
    site.request("PUT", "/network/config", "value=x")
    site.snapshot = site.save()
    site.wipe("m1")

    assert "and they are not restored" in site.said("restore", "--dry-run")
    assert any("v2 API" in task for task in site.roll_back()["afterwards"])


@pytest.mark.parametrize("is_stopped", [False, True], ids=["running", "stopped"])
@pytest.mark.parametrize("snapshot_count", [2, 100_000], ids=["raft snapshot", "wal"])
def test_keys_survive_a_rebuild_with_the_commands_of_the_manual(start_site, snapshot_count, is_stopped):
    site = start_site(f"--snapshot-count={snapshot_count}", size=3)
    site.request("PUT", "/network/config", 'value={"a": "b c"}%0A%26')
    site.request("PUT", "/network/odd%20name%3F", "value=@x")
    site.request("PUT", "/service/leader", "value=pg1&ttl=3000")
    site.save()
    site.wipe("m2", "m3")
    if is_stopped:
        site.stop("m1")

    refused = site.cli("recover", "run", "--plan", site.plan(), "--yes", "-o", "json").error
    assert "discards all keys of the v2 API (under /network, /service)" in refused["message"]
    if is_stopped:
        client_port, peer_port = map(str, free_ports(2))
        script = manual_script("--force-new-cluster").replace("/var/lib/etcd", str(site.cluster.members[0].data_dir))
        site.run_script(script.replace("22379", client_port).replace("22380", peer_port), NO_PROXY="*")
    else:
        site.curl(manual_script(":2379/v2/keys/?recursive=true"))
    site.recover(*CONSENT)
    site.curl(manual_script("jq "))

    assert site.v2_value("/network/config") == '{"a": "b c"}\n&'
    assert site.v2_value("/network/odd%20name%3F") == "@x"
    assert '"ttl":' in site.request("GET", "/service/leader")
    assert '"ttl":' not in site.request("GET", "/network/config")
