"""One key file protects a store in both directions, and an installation that does not sign keeps working."""

import base64
import shlex
import shutil
import time

import pytest
import yaml

from etcd_dr.hints import hint_commands
from real.local_nodes import LocalNodes
from real.operator_process import OperatorUnderTest, operator_settings
from real.peers.local_cluster import to_base64

pytestmark = pytest.mark.suite("integration")


class Site:
    """A cluster and its store. `operator` commands have the operator's files, and other commands only the recipient."""

    def __init__(self, cluster, directory, *, signs):
        self.cluster = cluster
        self.directory = directory
        self.nodes = LocalNodes(cluster, directory)
        self.key = directory / "etcd-dr.key"
        self.operator_config = directory / "operator" / "etcd-dr.yaml"
        self.operator_key = self.operator_config.with_name("signing.key")
        self.operator_config.parent.mkdir()
        flags = ("--operator-key", self.operator_key) if signs else ()
        self.recipient = self.run("config", "keygen", "--to", self.key, *flags).out.strip()
        self.encrypt_to(self.recipient)

    def encrypt_to(self, *recipients):
        self.nodes.document["encryption"] = {"recipients": list(recipients)}
        self.nodes.write()
        self.operator_config.write_text(yaml.safe_dump(self.nodes.document))

    def run(self, *arguments, status=0):
        result = self.nodes.cli(*arguments)
        assert status is None or result.status == status, result.out + result.err
        return result

    def operator(self, *arguments, status=0):
        return self.run(*arguments, "--config", self.operator_config, status=status)

    def write(self, value):
        with self.cluster.gateway() as gateway:
            return gateway.put_with_retries(b"/admin", value.encode())

    def save(self, value, *flags, by_operator=True):
        self.write(value)
        run = self.operator if by_operator else self.run
        return run("snapshot", "save", *flags, "-o", "json").document["snapshot"]["id"]

    def restore(self, *arguments):
        """Lose the disk, restore with the key, and return the restored value."""
        self.nodes.wipe(self.cluster.members[0].name)
        self.run("restore", *arguments, "--identity", self.key, "--yes")
        return self.read()

    def refused_restore(self, *flags):
        """Lose the disk, and return the restore commands that an unattended restore prints when it stops."""
        self.nodes.wipe(self.cluster.members[0].name)
        error = self.run("restore", "--identity", self.key, *flags, "--yes", "-o", "json", status=None).error
        assert "may be newer" in error["message"]
        commands = [shlex.split(command)[1:] for command in hint_commands(error["next_step"])]
        return [command for command in commands if command[0] == "restore"]

    def read(self):
        with self.cluster.gateway() as gateway:
            response = gateway.call_with_retries("/v3/kv/range", {"key": to_base64(b"/admin")})
        return base64.b64decode(response["kvs"][0]["value"]).decode()

    def findings(self, run):
        document = run("status", "readiness", "-o", "json", status=None).document
        return {reason["code"]: reason["next_step"] for reason in document["reasons"] if "signature" in reason["code"]}

    def start_signing(self):
        [command] = hint_commands(self.findings(self.operator)["signature.not_asked"])
        self.run(*shlex.split(command.replace("/PATH/TO/etcd-dr.key", str(self.key)))[1:], "--yes")

    def trusted_ids(self, *flags):
        document = self.run("snapshot", "list", "--identity", self.key, *flags, "-o", "json", status=None).document
        return {snapshot["id"] for snapshot in document["snapshots"]}


@pytest.fixture
def signed(fresh_cluster, tmp_path):
    return Site(fresh_cluster(size=1), tmp_path, signs=True)


@pytest.fixture
def unsigned(fresh_cluster, tmp_path):
    return Site(fresh_cluster(size=1), tmp_path, signs=False)


def test_identity_rejects_forged_snapshots_and_signs_the_recovery_for_the_operator(signed):
    signed.save("owner")
    forged = signed.save("stranger", by_operator=False)
    signed.run("config", "keygen", "--to", signed.directory / "other.key", "--operator-key", signed.directory / "other")
    other = signed.save("stranger", "--signing-key", signed.directory / "other", by_operator=False)

    _, older = signed.refused_restore()
    signed.run(*older, "--yes")
    assert signed.read() == "owner"

    listed = signed.operator("snapshot", "list", "-o", "json", status=None).document
    assert {snapshot["id"] for snapshot in listed["unsigned"]} == {forged, other}
    assert len(listed["snapshots"]) == 2
    assert "AGE-SECRET-KEY" not in signed.operator_key.read_text()


def test_deleting_the_signed_snapshots_does_not_disable_the_check(signed):
    signed.save("owner")
    shutil.rmtree(signed.directory / "store" / "v1")
    signed.save("stranger", by_operator=False)
    signed.nodes.wipe(signed.cluster.members[0].name)

    result = signed.run("restore", "--identity", signed.key, "--yes", status=None)

    assert result.status != 0
    assert "trusted signature" in result.err


def test_bare_identity_checks_signatures_if_it_has_signed_the_store(signed):
    genuine = signed.save("owner")
    signed.save("stranger", by_operator=False)
    (signed.directory / "store" / "v1" / "prod" / "newest.json").unlink()
    signed.key.write_text(signed.key.read_text().splitlines()[-1])

    assert signed.trusted_ids() == {genuine}


def test_identity_from_the_prompt_checks_signatures(signed):
    signed.save("owner")
    signed.save("stranger", by_operator=False)
    signed.nodes.wipe(signed.cluster.members[0].name)

    terminal = signed.nodes.spawn("restore")
    terminal.expect("Enter the path to the age identity file")
    terminal.sendline(str(signed.key))
    terminal.expect("has no trusted signature")
    terminal.expect("Continue with the older data")
    terminal.sendline("yes")
    terminal.sendline(terminal.confirmation())

    assert terminal.status_after("report") == 0
    assert signed.read() == "owner"


def test_operator_that_has_lost_its_key_reports_it_with_a_command_that_fixes_it(signed):
    signed.save("signed")
    signed.operator_key.unlink()
    signed.write("unsigned")
    saved = signed.operator("snapshot", "save")

    assert "no trusted signature" in saved.out + saved.err
    assert "--operator-key" in signed.findings(signed.operator)["signature.missing"]
    assert "new backups are unsigned" in signed.operator("status", status=None).out
    signed.start_signing()
    assert signed.findings(signed.operator) == {}
    assert "new backups are unsigned" not in signed.operator("status", status=None).out
    assert signed.restore() == "unsigned"


def test_data_at_risk_is_measured_from_the_last_signed_snapshot(signed):
    signed.save("older")
    last_signed = signed.save("signed")
    signed.operator_key.unlink()
    signed.save("unsigned")
    signed.save("unsigned again")

    objectives = signed.operator("status", "objectives", "-o", "json", status=None).document

    assert objectives["rpo"]["snapshot_id"] == last_signed


def test_restore_stops_and_offers_the_snapshot_of_an_operator_that_has_lost_its_key(signed):
    signed.save("signed")
    signed.operator_key.unlink()
    signed.save("unsigned")

    newer, _ = signed.refused_restore()
    signed.run(*newer, "--yes")

    assert signed.read() == "unsigned"


def test_unsigned_failure_stops_the_restore_until_the_snapshot_is_verified_again(signed):
    signed.save("older")
    newer = signed.save("newer")
    [data] = signed.directory.glob(f"**/snapshots/{newer}/data")
    original = data.read_bytes()
    data.write_bytes(original[::-1])
    signed.run("snapshot", "verify", newer, "--level", "stored", status=None)
    data.write_bytes(original)
    time.sleep(1)  # Within one second, a failure takes precedence.

    signed.refused_restore()
    signed.run("snapshot", "verify", newer, "--identity", signed.key)

    assert signed.restore() == "newer"


def test_rollback_without_the_signing_key_is_not_undone_by_the_next_restore(unsigned):
    key = unsigned.directory / "separate.key"
    unsigned.run("config", "keygen", "--signing", "--to", key)
    signer = ("--signer", f"{key}.pub")
    wanted = unsigned.save("wanted", "--signing-key", key)
    unsigned.save("discarded", "--signing-key", key)
    unsigned.run("restore", wanted, "--allow-data-loss", "--identity", unsigned.key, *signer, "--yes")

    newer = unsigned.refused_restore(*signer)[0]
    unsigned.run(*newer, "--yes")

    assert unsigned.read() == "wanted"


def test_signed_snapshot_is_not_deleted_without_a_key(signed):
    first = signed.save("first")
    signed.save("second")

    signed.run("snapshot", "delete", first, "--yes", status=77)
    signed.run("snapshot", "delete", first, "--identity", signed.key, "--yes")

    assert signed.findings(signed.operator) == {}


def test_recovery_does_not_make_an_unsigned_operator_untrusted(unsigned):
    unsigned.save("first")
    assert unsigned.restore() == "first"
    unsigned.save("second")

    assert unsigned.restore() == "second"
    assert "etcd-dr snapshot sign --" in unsigned.operator("status", "--verbose", status=None).out


def test_first_snapshot_with_an_identity_starts_a_signed_store(unsigned):
    genuine = unsigned.save("owner", "--identity", unsigned.key, by_operator=False)
    unsigned.save("stranger", by_operator=False)

    assert unsigned.trusted_ids() == {genuine}
    unsigned.nodes.wipe(unsigned.cluster.members[0].name)
    result = unsigned.run("restore", "--identity", unsigned.key, "--yes", status=None)
    assert result.status != 0
    assert "--trust-unsigned" in result.err


def test_unencrypted_snapshot_does_not_displace_encrypted_ones(unsigned):
    genuine = unsigned.save("owner")
    unsigned.save("stranger", "--no-encryption", by_operator=False)
    unsigned.nodes.wipe(unsigned.cluster.members[0].name)

    for flags in ((), ("--identity", unsigned.key)):
        result = unsigned.run("restore", *flags, "--yes", status=None)
        assert result.status != 0
        assert genuine in result.err
    assert "signature.missing" in unsigned.findings(unsigned.operator)
    assert len(unsigned.trusted_ids("--no-encryption")) == 2
    assert unsigned.restore(genuine) == "owner"


def test_start_of_signing_keeps_past_snapshots_and_recoveries(unsigned):
    before = unsigned.save("before")
    unsigned.restore()
    shutil.rmtree(unsigned.directory / "state")

    unsigned.start_signing()
    unsigned.save("after")
    unsigned.save("stranger", by_operator=False)

    assert unsigned.findings(unsigned.operator).keys() == {"signature.missing"}
    assert "unfinished" not in unsigned.operator("status", status=None).out
    _, older = unsigned.refused_restore()
    unsigned.run(*older, "--yes")
    assert unsigned.read() == "after"
    assert unsigned.restore(before) == "before"


def test_start_of_signing_rejects_another_key_and_changes_nothing(unsigned):
    unsigned.save("owner")
    other = unsigned.directory / "other.key"
    unsigned.run("config", "keygen", "--to", other)
    before = other.read_text()

    arguments = ("snapshot", "sign", "--all", "--yes", "--operator-key")
    unsigned.run(*arguments, unsigned.operator_key, "--identity", other, status=64)
    unsigned.run(*arguments, other, "--identity", unsigned.key, status=64)

    assert other.read_text() == before
    assert not unsigned.operator_key.exists()
    assert not list(unsigned.directory.glob("store/**/vouched.json"))


def test_key_rotation_moves_the_signatures_to_the_new_key(signed):
    old = signed.save("old")
    leaked = shutil.copy(signed.operator_key, signed.directory / "leaked")
    signed.key = signed.directory / "new.key"
    recipient = signed.run("config", "keygen", "--to", signed.key).out.strip()
    signed.encrypt_to(recipient)
    new = signed.save("new")

    signed.start_signing()
    newest = signed.save("newest")
    assert signed.findings(signed.operator) == {}
    signed.save("stranger", "--signing-key", leaked, by_operator=False)

    assert signed.trusted_ids() == {old, new, newest}


def test_repeated_command_signs_nothing_that_the_operator_rejects(signed):
    genuine = signed.save("owner")
    signed.save("stranger", by_operator=False)
    segment = signed.directory / "store" / "v1" / "prod" / "changes" / genuine / "forged"
    segment.parent.mkdir(parents=True)
    segment.write_text('{"version":1}\n')

    signed.run("snapshot", "sign", "--all", "--identity", signed.key, "--operator-key", signed.operator_key, "--yes")

    assert signed.trusted_ids() == {genuine}
    assert segment.read_text() == '{"version":1}\n'


def test_start_of_signing_covers_other_clusters_with_the_same_key(unsigned):
    unsigned.save("owner")
    unsigned.nodes.document["clusters"][0]["name"] = "events"
    unsigned.nodes.write()
    other = unsigned.save("events", by_operator=False)
    unsigned.nodes.document["clusters"][0]["name"] = "prod"
    unsigned.nodes.write()

    unsigned.start_signing()

    assert unsigned.trusted_ids("--cluster", "events", "--store", unsigned.directory / "store") == {other}


def test_command_signs_what_was_stored_before_the_operator_got_its_key(signed):
    earlier = signed.save("earlier", by_operator=False)
    later = signed.save("later")

    signed.run("snapshot", "sign", "--all", "--identity", signed.key, "--operator-key", signed.operator_key, "--yes")

    assert signed.trusted_ids() == {earlier, later}


def test_file_in_the_store_is_not_offered_instead_of_signed_snapshots(signed):
    store = signed.directory / "store"
    signed.save("owner")
    signed.write("stranger")
    signed.run("snapshot", "save", store / "etcd-snapshot.db")
    signed.nodes.wipe(signed.cluster.members[0].name)

    as_argument = signed.run("restore", store, "--identity", signed.key, "--yes", status=None)
    shutil.rmtree(store / "v1")
    emptied = signed.run("restore", "--identity", signed.key, "--yes", status=None)

    assert "this is a store of etcd-dr" in as_argument.err
    assert "Your key requires signed snapshots" in emptied.err


def test_quorum_is_rebuilt_without_any_key(fresh_cluster, tmp_path):
    site = Site(fresh_cluster(size=3), tmp_path, signs=True)
    saved = site.save("owner")
    del site.nodes.document["encryption"]
    site.nodes.write()
    site.nodes.wipe(*(member.name for member in site.cluster.members[1:]))

    site.nodes.recover()

    assert site.read() == "owner"
    assert [folder.name for folder in tmp_path.glob("store/v1/prod/snapshots/*")] == [saved]


def test_second_person_adds_a_key_without_the_first(signed):
    first_key = signed.key
    signed.key = signed.directory / "second.key"
    signed.encrypt_to(signed.recipient, signed.run("config", "keygen", "--to", signed.key).out.strip())
    earlier = signed.save("earlier")

    signed.start_signing()
    later = signed.save("later")
    assert signed.findings(signed.operator) == {}
    signed.save("stranger", by_operator=False)

    assert signed.trusted_ids() == {earlier, later}
    signed.key = first_key
    assert signed.trusted_ids() == {earlier, later}


def test_running_operator_starts_to_sign_and_keeps_its_change_log(unsigned):
    settings = operator_settings(unsigned.cluster, unsigned.directory, change_log={"enabled": True, "interval": "1s"})
    settings["encryption"] = {"recipients": [unsigned.recipient]}

    def is_recorded(revision):
        listed = unsigned.run("snapshot", "list", "--identity", unsigned.key, "-o", "json").document
        return any(span["last_revision"] == revision for span in (listed["changes"] or {}).get("covered", ()))

    def wait_until_recorded(revision):
        operator.wait_for(lambda: is_recorded(revision), f"revision {revision} in the change log", every=0.5)

    with OperatorUnderTest(unsigned.operator_config.parent, settings) as operator:
        operator.wait_for_event("snapshot.committed")
        before = unsigned.write("before")
        wait_until_recorded(before)
        unsigned.start_signing()
        meanwhile = unsigned.write("meanwhile")
        operator.wait_for_event("signing_key.in_use")
        wait_until_recorded(unsigned.write("after"))

        assert unsigned.findings(unsigned.operator) == {}
        assert operator.stop() == 0
    assert unsigned.restore("--revision", meanwhile) == "meanwhile"
    assert unsigned.restore("--revision", before) == "before"
