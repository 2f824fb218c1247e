"""A cluster can reach a plain "yes", and the commands that a readiness warning suggests make it disappear.

The warnings that depend on time or on the operator are tested in scenarios/test_readiness_advice.py.
"""

import random
import shlex
import shutil
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

from builders.status_screen import assert_fits_one_screen
from etcd_dr.hints import hint_commands
from fakes.polling import poll_until
from real.local_nodes import LocalNodes
from real.peers.local_cluster import LocalCluster, to_base64

pytestmark = pytest.mark.suite("monitoring")


class Site:
    """A cluster with encrypted snapshots. The configuration has only the public key, as in the operator's pod."""

    def __init__(self, cluster: LocalCluster, directory: Path) -> None:
        self.nodes = LocalNodes(cluster, directory)
        self.directory = directory
        self.key = directory / "etcd-dr.key"
        self.config = self.nodes.document
        self.cluster = self.config["clusters"][0]
        self.cluster["schedule"] = {"cron": "@hourly"}
        self.config["encryption"] = {"recipients": [self.run("config", "keygen", "--to", self.key).out.strip()]}
        self.nodes.write()
        self.nodes.fill_and_save()

    def run(self, *arguments, status=0):
        self.nodes.write()
        result = self.nodes.cli(*arguments, stdin="prod\n")
        assert status is None or result.status == status, result.out + result.err
        return result

    def warnings(self, *flags) -> dict[str, str]:
        """Return the advice for each reason that is not a note."""
        reasons = self.run("readiness", "-o", "json", *flags, status=None).document["reasons"]
        return {reason["code"]: reason["next_step"] for reason in reasons if reason["weight"] != "note"}

    def warnings_without_node_access(self) -> dict[str, str]:
        control_plane = self.cluster.pop("control_plane")
        warnings = self.warnings()
        self.cluster["control_plane"] = control_plane
        return warnings

    def follow(self, advice: str, *, only_last: bool = False) -> None:
        """Run the suggested commands on a machine that has the private key."""
        commands = hint_commands(advice)
        assert commands, advice
        for command in commands[-1:] if only_last else commands:
            self.run(*shlex.split(command.replace("KEYFILE", str(self.key)))[1:], "--identity", self.key)

    def save(self) -> Path:
        """Take a snapshot and return its folder."""
        before = set(self.directory.glob("store/v1/prod/snapshots/*"))
        self.run("snapshot", "save")
        [folder] = set(self.directory.glob("store/v1/prod/snapshots/*")) - before
        return folder

    def add_copy(self) -> None:
        (self.directory / "copy").mkdir()
        self.config["stores"].append({"name": "copy", "directory": {"path": str(self.directory / "copy")}})
        self.cluster["copies"] = [{"store": "copy"}]

    def add_control_plane_file(self) -> Path:
        file = self.directory / "sa.key"
        file.write_text("secret")
        self.cluster["control_plane_files"] = {"files": [str(file)]}
        return file

    def enable_signing(self, name: str = "signing.key") -> None:
        signer = self.run("config", "keygen", "--signing", "--to", self.directory / name).out.strip()
        self.config["trust"] = {"signing_key": str(self.directory / name), "signers": [signer]}


@pytest.fixture
def site(fresh_cluster: Callable[..., LocalCluster], tmp_path: Path) -> Site:
    return Site(fresh_cluster(size=1), tmp_path)


@pytest.mark.suite("quick")
def test_dry_run_and_drill_lead_to_a_plain_yes_in_the_operators_pod(site: Site) -> None:
    warnings = site.warnings_without_node_access()
    assert warnings.keys() == {"nodes.not_checked", "key.never_tried", "drill.never"}

    assert "then test it with `etcd-dr restore --dry-run`" in warnings["nodes.not_checked"]
    site.run("restore", "--dry-run", "--identity", site.key)
    assert site.warnings_without_node_access().keys() == {"drill.never"}

    site.follow(warnings["drill.never"])
    assert site.warnings_without_node_access() == {}
    status = poll_until(lambda: site.run("status", status=None), lambda result: result.status == 0)
    assert_fits_one_screen(status.out, starts_with="OK prod: etcd is healthy, backups are current, ready to recover")


def test_dry_run_still_counts_after_verification_and_pruning(site: Site) -> None:
    site.run("restore", "--dry-run", "--identity", site.key)

    site.run("snapshot", "verify", "--identity", site.key)
    for _ in range(4):
        site.save()
    site.run("drill", "run", "--identity", site.key)
    site.cluster["retention"] = {"keep_last": 1}
    site.run("snapshot", "prune", "--yes")

    assert len(site.run("snapshot", "list", "-o", "json").document["snapshots"]) < 5
    assert site.warnings_without_node_access() == {}


def test_dry_run_fails_and_does_not_count_if_the_end_of_the_snapshot_is_damaged(site: Site) -> None:
    with site.nodes.cluster.gateway() as gateway:
        for seed in range(8):
            gateway.put_with_retries(b"/large/%d" % seed, random.Random(seed).randbytes(1_000_000))
    data = site.save() / "data"
    overwrite(data, data.read_bytes()[:-8] + bytes(8))

    checks = site.run("restore", "--dry-run", "--identity", site.key, "-o", "json", status=2).document["checks"]

    assert [check["name"] for check in checks if check["result"] == "failed"] == ["snapshot"]
    assert {"dry_run.failed", "snapshot.newest_damaged"} <= site.warnings_without_node_access().keys()


def overwrite(path: Path, content: bytes) -> None:
    path.chmod(0o600)
    path.write_bytes(content)


def do_nothing(site: Site) -> None:
    pass


def truncate_newest(site: Site) -> None:
    overwrite(site.save() / "data", b"")


def lose_verification_results(site: Site) -> None:
    shutil.rmtree(site.save() / "proofs")


def fail_a_drill(site: Site) -> None:
    data = site.save() / "data"
    overwrite(data, data.read_bytes()[:-8] + bytes(8))
    site.run("drill", "run", "--identity", site.key, status=1)


def corrupt_a_failed_verification_result(site: Site) -> None:
    folder = site.save()
    passed_results = set(folder.glob("proofs/*"))
    overwrite(folder / "data", bytes((folder / "data").stat().st_size))
    site.run("snapshot", "verify", status=1)
    for result in set(folder.glob("proofs/*")) - passed_results:
        overwrite(result, b"invalid")


def damage_the_copy(site: Site) -> None:
    site.add_copy()
    site.run("snapshot", "copy", "--to", "copy")
    overwrite(next(site.directory.glob("copy/v1/prod/snapshots/*/data")), b"")


def lose_control_plane_files(site: Site) -> None:
    site.add_control_plane_file()
    (site.save() / "companions").unlink()


def stop_storing_a_key_file(site: Site) -> None:
    shutil.rmtree(site.directory / "store/v1")
    site.add_control_plane_file()
    site.save()
    del site.cluster["control_plane_files"]
    site.save()


def save_without_signing(site: Site) -> None:
    shutil.rmtree(site.directory / "store/v1")
    site.enable_signing()
    site.save()
    trust = site.config.pop("trust")
    site.save()
    site.config["trust"] = trust


def delete_a_signed_snapshot(site: Site) -> None:
    site.enable_signing()
    folder = site.save()
    site.save()
    shutil.rmtree(folder)


@pytest.mark.suite("integration")
@pytest.mark.parametrize(
    ("code", "cause"),
    [
        ("key.never_tried", do_nothing),
        ("snapshot.newest_damaged", truncate_newest),
        ("snapshot.newest_unproven", lose_verification_results),
        ("snapshot.unreadable", corrupt_a_failed_verification_result),
        ("drill.failed", fail_a_drill),
        ("copy.missing", Site.add_copy),
        ("copy.damaged", damage_the_copy),
        ("companions.missing", Site.add_control_plane_file),
        ("companions.missing", lose_control_plane_files),
        ("companions.fewer", stop_storing_a_key_file),
        ("signature.none", Site.enable_signing),
        ("signature.missing", save_without_signing),
        ("snapshot.vanished", delete_a_signed_snapshot),
    ],
)
def test_suggested_commands_clear_the_warning(site: Site, code: str, cause: Callable[[Site], object]) -> None:
    cause(site)

    site.follow(site.warnings()[code])

    assert code not in site.warnings()


def test_intentional_mass_deletion_can_be_acknowledged(site: Site) -> None:
    with site.nodes.cluster.gateway() as gateway:
        for number in range(600):
            gateway.put_with_retries(b"/jobs/%d" % number, b"")
        site.save()
        gateway.call_with_retries(
            "/v3/kv/deleterange", {"key": to_base64(b"/jobs/"), "range_end": to_base64(b"/jobs0")}
        )
    site.save()

    site.follow(site.warnings()["data.mass_deletion"], only_last=True)

    assert "data.mass_deletion" not in site.warnings()


@pytest.mark.suite("integration")
def test_intentional_reset_can_be_acknowledged(site: Site) -> None:
    site.nodes.wipe("m1")
    site.nodes.cluster.start()
    site.save()

    site.follow(site.warnings()["cluster.began_anew"], only_last=True)

    assert "cluster.began_anew" not in site.warnings()


@pytest.mark.suite("integration")
def test_deleting_an_invalid_marker_clears_its_warning(site: Site) -> None:
    marker = site.directory / "store/v1/prod/cluster.json"
    overwrite(marker, b"invalid")
    *_, delete, save = hint_commands(site.warnings()["store.marker_damaged"])

    subprocess.run(shlex.split(delete), check=True)
    site.run(*shlex.split(save)[1:])

    assert "store.marker_damaged" not in site.warnings()


def test_restore_succeeds_after_an_invalid_marker_is_deleted_in_an_outage(site: Site) -> None:
    kit = site.directory / "kit"
    site.run("recover", "kit", "create", kit)
    overwrite(site.directory / "store/v1/prod/cluster.json", b"invalid")
    site.nodes.wipe("m1")
    checks = site.run("recover", "kit", "check", kit, "-o", "json", status=None).document["checks"]
    [advice] = [check["next_step"] for check in checks if check["name"] == "cluster.json"]

    subprocess.run(shlex.split(hint_commands(advice)[1]), check=True)

    site.run("restore", "--yes", "--identity", site.key)
    assert "store.marker_damaged" not in site.warnings()


@pytest.mark.suite("integration")
def test_specifying_both_keys_clears_the_warnings_about_a_key_rotation(site: Site) -> None:
    new_key = site.directory / "new.key"
    site.config["encryption"] = {"recipients": [site.run("config", "keygen", "--to", new_key).out.strip()]}

    assert "--identity FILE" in site.warnings("--identity", site.key)["key.next_not_at_hand"]
    assert "--identity FILE" in site.warnings("--identity", new_key)["key.not_at_hand"]
    assert site.warnings("--identity", site.key, "--identity", new_key).keys() == {"drill.never"}


@pytest.mark.suite("integration")
def test_trusting_the_old_signer_clears_the_warning_about_its_snapshots(site: Site) -> None:
    site.enable_signing("old.key")
    site.save()
    old_signers = site.config["trust"]["signers"]
    site.enable_signing("new.key")
    assert "trust.signers" in site.warnings()["signature.untrusted"]

    site.config["trust"]["signers"] += old_signers

    assert "signature.untrusted" not in site.warnings()


def test_dry_run_counts_in_a_signed_store_only_with_a_signing_key(site: Site) -> None:
    site.enable_signing()
    site.save()
    signing_key = site.config["trust"].pop("signing_key")
    site.run("restore", "--dry-run", "--identity", site.key)
    assert "--signing-key" in site.warnings_without_node_access()["nodes.not_checked"]

    site.run("restore", "--dry-run", "--identity", site.key, "--signing-key", signing_key)

    assert "nodes.not_checked" not in site.warnings_without_node_access()


def test_failed_dry_run_is_a_warning_until_a_dry_run_passes(site: Site) -> None:
    site.run("restore", "--dry-run", "--identity", site.key)

    site.run("restore", "--dry-run", status=2)  # The key is missing.

    site.follow(site.warnings_without_node_access()["dry_run.failed"])
    assert site.warnings_without_node_access().keys().isdisjoint({"dry_run.failed", "nodes.not_checked"})
