"""Keys as the commands make and name them, whom to trust, and `snapshot sign` for what is older than the key."""

from __future__ import annotations

import re
import shutil
import subprocess
from pathlib import Path
from typing import Any

import pytest

from builders.command_line import CommandLine
from etcd_dr.errors import ConfigError, UsageError
from fakes.signers import Person
from scenarios.bucket_world import saved_file
from scenarios.documented_json import differences, examples

SAVED = """
stores: [{name: main, directory: {path: %s/store}}]
encryption: {enabled: false}
clusters: [{name: prod, store: main, schedule: {cron: "@hourly"}, etcd: {endpoints: ["http://10.0.0.1:2379"]}}]
"""
IDS = ("20260101T000000Z", "20260102T000000Z", "20260103T000000Z")


@pytest.fixture
def cli(tmp_path: Path) -> CommandLine:
    cli = CommandLine(tmp_path, {"PATH": "/usr/bin:/bin"})
    trust(cli, "")
    return cli


def trust(cli: CommandLine, settings: str) -> None:
    (cli.directory / "etcd-dr.yaml").write_text(SAVED % cli.directory + (f"trust: {{{settings}}}" if settings else ""))


def make_key(cli: CommandLine, name: str) -> tuple[Path, str]:
    """Return the file of a new private key, and the line of its public one."""
    made = cli("keygen", "--signing", "--to", cli.directory / name)
    assert made.status == 0, made.err
    return cli.directory / name, made.out.strip()


def put_in(cli: CommandLine, begins: str, *words: object) -> dict[str, Any]:
    """Import a snapshot of January whose id begins like this, and return what is said of it."""
    file = saved_file(cli.directory / f"{begins}.db", 10 + int(begins[6:8]))
    done = cli("snapshot", "import", file, *words, "-o", "json")
    assert done.status == 0, done.err
    return dict(done.document["imported"][0])


def stored(cli: CommandLine, begins: str, name: str = "manifest.json") -> Path:
    [found] = Path(cli.store).glob(f"v1/prod/snapshots/{begins}-*/{name}")
    return found


def change_manifest(cli: CommandLine, begins: str) -> None:
    stored(cli, begins).write_bytes(stored(cli, begins).read_bytes().replace(b'"reason":"import', b'"reason":"Import'))


def test_key_pair_is_written_beside_what_to_paste_and_never_over_another(cli: CommandLine) -> None:
    """Either file may be a key that snapshots need, so with one of them there nothing is written."""
    key, signer = make_key(cli, "signing.key")
    public = key.with_name("signing.key.pub")
    before = key.read_text()

    assert (key.stat().st_mode & 0o777, public.read_text()) == (0o600, f"{signer}\n")
    assert cli("keygen", "--signing", "--to", key).status == UsageError.exit_status
    assert key.read_text() == before
    key.unlink()
    assert cli("keygen", "--signing", "--to", key).status == UsageError.exit_status
    assert not key.exists()


MISSING = {
    "": "anyone with write access to the store can forge a snapshot",
    "signing_key: ours": "trust.signers is empty",
    "signers_files: [ours.pub]": "scheduled snapshots are not signed",
    "signers_files: [theirs.pub], signing_key: ours": "the signing key is not listed in trust.signers",
    "signers_files: [ours.pub, theirs.pub], signing_key: ours": "",
    "signers_files: [ours.pub], signing_key: elsewhere": "",
}


@pytest.mark.parametrize(("settings", "missing"), MISSING.items())
def test_check_says_in_one_line_what_is_missing(cli: CommandLine, settings: str, missing: str) -> None:
    """A file may be checked where its signing key is not."""
    for name in ("ours", "theirs"):
        make_key(cli, name)
    trust(cli, settings)

    told = cli("config", "check", "-o", "json").document["trust"]

    assert missing in told["missing"]
    assert bool(told["missing"]) == bool(missing) == bool(told["next_step"])


def test_options_say_whom_to_trust_where_there_is_no_configuration(cli: CommandLine) -> None:
    """The bucket and a public key are enough to tell a forged snapshot: the key as text, or its file."""
    ours, signer = make_key(cli, "ours")
    _, other = make_key(cli, "theirs")
    put_in(cli, IDS[0], "--signing-key", ours)

    def snapshots(*words: str | Path) -> int:
        done = cli("--config", "/dev/null", "--store", cli.store, "snapshot", "list", "-o", "json", *words)
        return len(done.document["snapshots"])

    assert snapshots("--signer", signer) == snapshots("--signer", f"{ours}.pub") == 1
    assert snapshots("--signer", other) == 0
    assert snapshots("--signer", other, "--signer", signer) == 1
    secret = ours.read_text()
    refused = cli("snapshot", "list", "--signer", secret)
    assert refused.status == UsageError.exit_status
    assert secret.splitlines()[1] not in refused.err
    assert cli("snapshot", "list", "--signer", ours).status == ConfigError.exit_status


def test_kit_says_whom_to_trust_and_how_to_see_it_without_us(cli: CommandLine) -> None:
    """The commands of its page find out a manifest that was changed, and nothing in it is a secret."""
    ours, signer = make_key(cli, "ours")
    trust(cli, f"signers: ['{signer}'], signing_key: {ours}")
    put_in(cli, IDS[0])
    kit = cli.directory / "kit"
    assert cli("kit", "create", kit).status == 0

    assert not any("PRIVATE" in path.read_text() or "signing_key" in path.read_text() for path in kit.iterdir())
    [manifest] = (cli.directory / "store").glob("**/manifest.json")
    section = (kit / "RECOVER.md").read_text().partition("## 5.")[2]
    commands = re.findall(r"```sh\n(.*?)```", section, re.DOTALL)[0].replace("ID", manifest.parent.name)
    (kit / "data").write_bytes((manifest.parent / "data").read_bytes())

    def by_hand(text: str) -> str:
        (kit / "manifest.json").write_text(text)
        return subprocess.run(["sh", "-c", commands], cwd=kit, capture_output=True, text=True, check=False).stdout

    assert by_hand(manifest.read_text()).startswith('Good "etcd-dr:prod/snapshots/')
    assert "Good" not in by_hand(manifest.read_text().replace('"reason":"import"', '"reason":"export"'))

    def judged(directory: Path) -> str:
        checks = cli("kit", "check", directory, "-o", "json").document["checks"]
        return next(str(each["result"]) for each in checks if each["name"] == "signers")

    _, other = make_key(cli, "theirs")
    assert judged(kit) == "passed"
    configuration = kit / "etcd-dr.yaml"
    configuration.write_text(configuration.read_text().replace(signer, other))
    assert judged(kit) == "failed"


@pytest.fixture
def owner(cli: CommandLine) -> Person:
    """Three snapshots were imported before anybody was trusted; now one signer is."""
    for begins in IDS:
        put_in(cli, begins)
    owner = Person(cli.directory, "owner")
    trust(cli, f'signers: ["{owner.line}"], signing_key: {owner.key_file}')
    return owner


def test_signing_all_goes_on_after_a_damaged_one_and_counts_both(cli: CommandLine, owner: Person) -> None:
    """A damaged one is not vouched for; one that was changed since it was signed is not even among all."""
    body = stored(cli, IDS[1], "data").read_bytes()
    stored(cli, IDS[1], "data").write_bytes(body[:200] + bytes([body[200] ^ 1]) + body[201:])
    before = cli("snapshot", "list", "-o", "json").document
    put_in(cli, "20260104T000000Z")
    change_manifest(cli, "20260104T000000Z")

    looked = cli("snapshot", "sign", "--all", "--dry-run", "-o", "json")
    assert cli("snapshot", "list", "-o", "json").document["snapshots"] == []
    done = cli("snapshot", "sign", "--all", stdin="prod\n")
    after = cli("snapshot", "list", "-o", "json").document

    assert (looked.status, done.status, len(before["snapshots"]), len(before["unsigned"])) == (1, 1, 0, 3)
    assert [each["snapshot"]["id"][:16] for each in looked.document["snapshots"]] == list(IDS)
    assert [bool(each["problem"]) for each in looked.document["snapshots"]] == [False, True, False]
    assert done.out.index("DAMAGED") < done.out.index("2 snapshots were signed, 1 not signed")  # shown before the yes
    assert [each["id"][:16] for each in after["snapshots"]] == [IDS[2], IDS[0]]
    assert {each["signature"]["signer"] for each in after["snapshots"]} == {"owner"}
    chosen = cli("snapshot", "fetch", "--to", cli.directory / "plain.db", "-o", "json")
    assert (chosen.document["snapshot"]["id"][:16], "skipped" in chosen.err) == (IDS[2], True)


def test_what_an_older_release_removed_is_no_loss_once_all_is_signed(cli: CommandLine, owner: Person) -> None:
    """After a rollback, or a time without the key, the steps that turn signatures on leave nothing to report."""
    for begins in ("20260120T000000Z", "20260125T000000Z"):
        put_in(cli, begins)
    removed = stored(cli, "20260120T000000Z").parent
    shutil.rmtree(removed)

    before = cli("snapshot", "list", "-o", "json").document
    trust(cli, f"signing_key: {owner.key_file}")
    done = cli("snapshot", "sign", "--all", "--yes", "-o", "json")
    after = cli("snapshot", "list", "--signer", owner.line, "-o", "json").document

    assert [each["snapshot_id"] for each in before["vanished"]] == done.document["removed"] == [removed.name]
    assert (after["vanished"], after["unsigned"]) == ([], [])


def test_snapshot_that_is_saved_without_the_key_says_how_it_comes_to_count(cli: CommandLine, owner: Person) -> None:
    """On a laptop, say, that has the signers and not the key. Until then it counts only by its id."""
    owner.key_file.unlink()
    saved, file = put_in(cli, "20260120T000000Z"), cli.directory / "plain.db"
    planted = saved["snapshot"]["id"]

    latest, named = (cli("snapshot", "fetch", which, "--to", file) for which in ("latest-verified", planted))

    assert saved["snapshot"]["signature"]["standing"] == "unsigned"
    assert f"etcd-dr snapshot sign --cluster prod {planted}" in saved["warnings"][-1]
    assert (latest.status, "etcd-dr snapshot sign" in latest.err) == (66, True)
    assert (named.status, f"--trust-unsigned {planted}" in named.err, file.exists()) == (77, True, False)
    assert cli("snapshot", "fetch", planted, "--trust-unsigned", planted, "--to", file).status == 0


def test_manifest_that_is_changed_after_the_signature_counts_no_more(cli: CommandLine, owner: Person) -> None:
    assert cli("snapshot", "sign", IDS[2], "--yes").status == 0
    again = cli("snapshot", "sign", IDS[2], "--yes")
    change_manifest(cli, IDS[2])

    refused = cli("snapshot", "fetch", IDS[2], "--to", cli.directory / "plain.db", "-o", "json")

    assert ("already" in again.out, refused.error["code"]) == (True, "snapshot.not_vouched")


def test_nothing_is_signed_without_a_key_or_a_choice(cli: CommandLine, owner: Person) -> None:
    trust(cli, f'signers: ["{owner.line}"]')

    for words, kind in (((), UsageError), ((IDS[0], "--all"), UsageError), (("--all",), ConfigError)):
        done = cli("snapshot", "sign", *words, "--yes")
        assert (done.status, "etcd-dr keygen --signing" in done.err) == (kind.exit_status, kind is ConfigError)


def test_key_can_be_made_before_the_configuration_that_names_it(tmp_path: Path) -> None:
    """A configuration with encryption wants a public key, so the key comes first."""
    cli = CommandLine(tmp_path, {"ETCD_DR_CONFIG": str(tmp_path / "etcd-dr.yaml")})

    made = cli("keygen", "--to", tmp_path / "backup.key")

    assert (made.status, made.err.startswith("Wrote the private key to")) == (0, True)
    assert made.out.strip() in (tmp_path / "backup.key").read_text()


def test_rotated_key_is_named_where_it_is_not_at_hand_and_never_called_lost_otherwise(tmp_path: Path) -> None:
    """Without an identity nothing is claimed of any, and a newest snapshot needs no other key than itself."""
    cli = CommandLine(tmp_path, {"ETCD_DR_STORE": str(tmp_path / "store")})
    old, new = tmp_path / "old", tmp_path / "new"
    of_old, of_new = (cli("keygen", "--to", key).out.strip() for key in (old, new))
    put_in(cli, IDS[0], "--recipient", of_old)
    put_in(cli, IDS[1], "--recipient", of_new)

    for command in ("snapshot list", f"snapshot show {IDS[0]}", "readiness"):
        alone = cli(*command.split(), "--identity", new).out
        assert f"the private key for {of_old} is required to decrypt" in alone
        assert "That key is not available" in alone
        assert "not available" not in cli(*command.split(), "--identity", new, "--identity", old).out
    assert "the key used for the newest snapshot" in cli("snapshot", "list").out
    assert of_old not in cli("snapshot", "show").out
    for command in ("snapshot list", "snapshot show"):
        document = cli(*command.split(), "--identity", old, "-o", "json").document
        assert document["needed_keys"][0]["recipients"] == [of_new]
        assert list(differences(examples()[command], document)) == []
