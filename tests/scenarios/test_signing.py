"""Key generation, trust settings, and `snapshot sign` for snapshots that predate the signing key."""

from __future__ import annotations

import re
import shutil
import subprocess
from pathlib import Path
from typing import Any

import pytest

from builders.command_line import CommandLine
from etcd_dr.errors import ConfigError, UsageError
from fakes.signers import SigningUser
from scenarios.documented_json import differences, examples
from scenarios.signed_store import write_snapshot_file

CONFIG = """
stores: [{name: main, directory: {path: %s/store}}]
encryption: {enabled: false}
clusters: [{name: prod, store: main, schedule: {cron: "@hourly"}, etcd: {endpoints: ["http://10.0.0.1:2379"]}}]
"""
ID_PREFIXES = ("20260101T000000Z", "20260102T000000Z", "20260103T000000Z")


@pytest.fixture
def cli(tmp_path: Path) -> CommandLine:
    cli = CommandLine(tmp_path, {"PATH": "/usr/bin:/bin"})
    configure_trust(cli, "")
    return cli


def configure_trust(cli: CommandLine, settings: str) -> None:
    (cli.directory / "etcd-dr.yaml").write_text(CONFIG % cli.directory + (f"trust: {{{settings}}}" if settings else ""))


def generate_signing_key(cli: CommandLine, name: str) -> tuple[Path, str]:
    """Return the path of a new private key, and its public key."""
    result = cli("config", "keygen", "--signing", "--to", cli.directory / name)
    assert result.status == 0, result.err
    return cli.directory / name, result.out.strip()


def import_snapshot(cli: CommandLine, id_prefix: str, *arguments: object) -> dict[str, Any]:
    """Import a snapshot and return its JSON result. `id_prefix` is a time in January."""
    file = write_snapshot_file(cli.directory / f"{id_prefix}.db", 10 + int(id_prefix[6:8]))
    result = cli("snapshot", "import", file, *arguments, "-o", "json")
    assert result.status == 0, result.err
    return dict(result.document["imported"][0])


def stored_path(cli: CommandLine, id_prefix: str, name: str = "manifest.json") -> Path:
    [path] = Path(cli.store).glob(f"v1/prod/snapshots/{id_prefix}-*/{name}")
    return path


def change_manifest(cli: CommandLine, id_prefix: str) -> None:
    stored_path(cli, id_prefix).write_bytes(
        stored_path(cli, id_prefix).read_bytes().replace(b'"reason":"import', b'"reason":"Import')
    )


def test_keygen_writes_a_key_pair_and_never_overwrites_either_file(cli: CommandLine) -> None:
    """Existing snapshots may depend on either file."""
    key, signer = generate_signing_key(cli, "signing.key")
    public = key.with_name("signing.key.pub")
    before = key.read_text()

    assert key.stat().st_mode & 0o777 == 0o600
    assert public.read_text() == f"{signer}\n"
    assert cli("config", "keygen", "--signing", "--to", key).status == UsageError.exit_status
    assert key.read_text() == before
    key.unlink()
    assert cli("config", "keygen", "--signing", "--to", key).status == UsageError.exit_status
    assert not key.exists()


@pytest.mark.parametrize(
    ("settings", "missing"),
    [
        pytest.param("", "anyone with write access to the store can forge a snapshot", id="no settings"),
        pytest.param("signing_key: ours", "no signer is trusted", id="no signers"),
        pytest.param("signers_files: [ours.pub]", "scheduled snapshots are not signed", id="no signing key"),
        pytest.param(
            "signers_files: [theirs.pub], signing_key: ours",
            "the signing key is not listed in trust.signers",
            id="untrusted signing key",
        ),
        pytest.param("signers_files: [ours.pub, theirs.pub], signing_key: ours", "", id="complete"),
        pytest.param("signers_files: [ours.pub], signing_key: elsewhere", "", id="signing key on another machine"),
    ],
)
def test_config_check_reports_incomplete_trust_settings(cli: CommandLine, settings: str, missing: str) -> None:
    for name in ("ours", "theirs"):
        generate_signing_key(cli, name)
    configure_trust(cli, settings)

    trust = cli("config", "check", "-o", "json").document["trust"]

    assert missing in trust["missing"]
    assert bool(trust["missing"]) == bool(missing) == bool(trust["next_step"])


def test_signer_flag_works_without_a_configuration(cli: CommandLine) -> None:
    """The store and a public key, as text or as a file, are enough to detect a forged snapshot."""
    key_file, signer = generate_signing_key(cli, "ours")
    _, other = generate_signing_key(cli, "theirs")
    import_snapshot(cli, ID_PREFIXES[0], "--signing-key", key_file)

    def count_snapshots(*arguments: str | Path) -> int:
        result = cli("--config", "/dev/null", "--store", cli.store, "snapshot", "list", "-o", "json", *arguments)
        return len(result.document["snapshots"])

    assert count_snapshots("--signer", signer) == count_snapshots("--signer", f"{key_file}.pub") == 1
    assert count_snapshots("--signer", other) == 0
    assert count_snapshots("--signer", other, "--signer", signer) == 1
    secret = key_file.read_text()
    rejected = cli("snapshot", "list", "--signer", secret)
    assert rejected.status == UsageError.exit_status
    assert secret.splitlines()[1] not in rejected.err
    assert cli("snapshot", "list", "--signer", key_file).status == ConfigError.exit_status


def test_kit_lists_the_signers_and_verifies_signatures_without_etcd_dr(cli: CommandLine) -> None:
    """The commands in RECOVER.md detect a modified manifest, and the kit contains no private key."""
    key_file, signer = generate_signing_key(cli, "ours")
    configure_trust(cli, f"signers: ['{signer}'], signing_key: {key_file}")
    import_snapshot(cli, ID_PREFIXES[0])
    kit = cli.directory / "kit"
    assert cli("recover", "kit", "create", kit).status == 0

    assert not any("PRIVATE" in path.read_text() or "signing_key" in path.read_text() for path in kit.iterdir())
    [manifest] = (cli.directory / "store").glob("**/manifest.json")
    section = (kit / "RECOVER.md").read_text().partition("## 5.")[2]
    commands = re.findall(r"```sh\n(.*?)```", section, re.DOTALL)[0].replace("ID", manifest.parent.name)
    (kit / "data").write_bytes((manifest.parent / "data").read_bytes())

    def verify_manually(text: str) -> str:
        (kit / "manifest.json").write_text(text)
        return subprocess.run(["sh", "-c", commands], cwd=kit, capture_output=True, text=True, check=False).stdout

    assert verify_manually(manifest.read_text()).startswith('Good "etcd-dr:prod/snapshots/')
    assert "Good" not in verify_manually(manifest.read_text().replace('"reason":"import"', '"reason":"export"'))

    def signers_check_result(directory: Path) -> str:
        checks = cli("recover", "kit", "check", directory, "-o", "json").document["checks"]
        return next(str(check["result"]) for check in checks if check["name"] == "signers")

    _, other = generate_signing_key(cli, "theirs")
    assert signers_check_result(kit) == "passed"
    configuration = kit / "etcd-dr.yaml"
    configuration.write_text(configuration.read_text().replace(signer, other))
    assert signers_check_result(kit) == "failed"


@pytest.fixture
def owner(cli: CommandLine) -> SigningUser:
    """Import three unsigned snapshots, and then configure a trusted signer."""
    for id_prefix in ID_PREFIXES:
        import_snapshot(cli, id_prefix)
    owner = SigningUser(cli.directory, "owner")
    configure_trust(cli, f'signers: ["{owner.public_key_line}"], signing_key: {owner.key_file}')
    return owner


def test_sign_all_skips_a_damaged_snapshot_and_continues(cli: CommandLine, owner: SigningUser) -> None:
    """--all does not select a snapshot whose manifest was modified after signing."""
    body = stored_path(cli, ID_PREFIXES[1], "data").read_bytes()
    stored_path(cli, ID_PREFIXES[1], "data").write_bytes(body[:200] + bytes([body[200] ^ 1]) + body[201:])
    before = cli("snapshot", "list", "-o", "json").document
    import_snapshot(cli, "20260104T000000Z")
    change_manifest(cli, "20260104T000000Z")

    dry_run = cli("snapshot", "sign", "--all", "--dry-run", "-o", "json")
    assert cli("snapshot", "list", "-o", "json").document["snapshots"] == []
    result = cli("snapshot", "sign", "--all", stdin="prod\n")
    after = cli("snapshot", "list", "-o", "json").document

    assert dry_run.status == 1
    assert result.status == 1
    assert len(before["snapshots"]) == 0
    assert len(before["unsigned"]) == 3
    assert [entry["snapshot"]["id"][:16] for entry in dry_run.document["snapshots"]] == list(ID_PREFIXES)
    assert [bool(entry["problem"]) for entry in dry_run.document["snapshots"]] == [False, True, False]
    # The damage is shown before the confirmation prompt.
    assert result.out.index("DAMAGED") < result.out.index("2 snapshots were signed, 1 not signed")
    assert [entry["id"][:16] for entry in after["snapshots"]] == [ID_PREFIXES[2], ID_PREFIXES[0]]
    assert {entry["signature"]["signer"] for entry in after["snapshots"]} == {"owner"}
    fetched = cli("snapshot", "download", "--to", cli.directory / "plain.db", "-o", "json")
    assert fetched.document["snapshot"]["id"][:16] == ID_PREFIXES[2]
    assert "skipped" in fetched.err


def test_sign_all_acknowledges_snapshots_removed_by_an_older_release(cli: CommandLine, owner: SigningUser) -> None:
    """After a rollback or a period without the key, enabling signatures again must leave no findings."""
    for id_prefix in ("20260120T000000Z", "20260125T000000Z"):
        import_snapshot(cli, id_prefix)
    removed = stored_path(cli, "20260120T000000Z").parent
    shutil.rmtree(removed)

    before = cli("snapshot", "list", "-o", "json").document
    configure_trust(cli, f"signing_key: {owner.key_file}")
    result = cli("snapshot", "sign", "--all", "--yes", "-o", "json")
    after = cli("snapshot", "list", "--signer", owner.public_key_line, "-o", "json").document

    assert [entry["snapshot_id"] for entry in before["vanished"]] == result.document["removed"] == [removed.name]
    assert after["vanished"] == []
    assert after["unsigned"] == []


def test_snapshot_saved_without_the_signing_key_suggests_signing_it(cli: CommandLine, owner: SigningUser) -> None:
    """A laptop, for example, may have only the public keys. The unsigned snapshot must be trusted by its ID."""
    owner.key_file.unlink()
    saved = import_snapshot(cli, "20260120T000000Z")
    file = cli.directory / "plain.db"
    unsigned_id = saved["snapshot"]["id"]

    latest, by_id = (
        cli("snapshot", "download", selector, "--to", file) for selector in ("latest-verified", unsigned_id)
    )

    assert saved["snapshot"]["signature"]["standing"] == "unsigned"
    assert f"etcd-dr snapshot sign --cluster prod {unsigned_id}" in saved["warnings"][-1]
    assert latest.status == 66
    assert "etcd-dr snapshot sign" in latest.err
    assert by_id.status == 77
    assert f"--trust-unsigned {unsigned_id}" in by_id.err
    assert not file.exists()
    assert cli("snapshot", "download", unsigned_id, "--trust-unsigned", unsigned_id, "--to", file).status == 0


def test_manifest_modified_after_signing_is_not_trusted(cli: CommandLine, owner: SigningUser) -> None:
    assert cli("snapshot", "sign", ID_PREFIXES[2], "--yes").status == 0
    again = cli("snapshot", "sign", ID_PREFIXES[2], "--yes")
    change_manifest(cli, ID_PREFIXES[2])

    rejected = cli("snapshot", "download", ID_PREFIXES[2], "--to", cli.directory / "plain.db", "-o", "json")

    assert "already" in again.out
    assert rejected.error["code"] == "snapshot.not_vouched"


def test_sign_requires_a_signing_key_and_exactly_one_selection(cli: CommandLine, owner: SigningUser) -> None:
    configure_trust(cli, f'signers: ["{owner.public_key_line}"]')

    for arguments, error in (((), UsageError), ((ID_PREFIXES[0], "--all"), UsageError), (("--all",), ConfigError)):
        result = cli("snapshot", "sign", *arguments, "--yes")
        assert result.status == error.exit_status
        assert ("--identity FILE" in result.err) == (error is ConfigError)


def test_keygen_works_before_the_configuration_file_exists(tmp_path: Path) -> None:
    """The configuration needs the public key, so users generate the key first."""
    cli = CommandLine(tmp_path, {"ETCD_DR_CONFIG": str(tmp_path / "etcd-dr.yaml")})

    result = cli("config", "keygen", "--to", tmp_path / "backup.key")

    assert result.status == 0
    assert result.err.startswith("Wrote the private key to")
    assert result.out.strip() in (tmp_path / "backup.key").read_text()


def test_rotated_key_is_reported_as_unavailable_only_if_no_identity_matches(tmp_path: Path) -> None:
    """Without --identity, availability is unknown. Showing the newest snapshot does not mention older keys."""
    cli = CommandLine(tmp_path, {"ETCD_DR_STORE": str(tmp_path / "store")})
    old = tmp_path / "old"
    new = tmp_path / "new"
    old_recipient, new_recipient = (cli("config", "keygen", "--to", key).out.strip() for key in (old, new))
    import_snapshot(cli, ID_PREFIXES[0], "--recipient", old_recipient)
    import_snapshot(cli, ID_PREFIXES[1], "--recipient", new_recipient)

    for command in ("snapshot list", f"snapshot show {ID_PREFIXES[0]}", "readiness"):
        output = cli(*command.split(), "--identity", new).out
        assert f"the private key for {old_recipient} is required to decrypt" in output
        assert "That key is not available" in output
        assert "not available" not in cli(*command.split(), "--identity", new, "--identity", old).out
    assert "the key used for the newest snapshot" in cli("snapshot", "list").out
    assert old_recipient not in cli("snapshot", "show").out
    for command in ("snapshot list", "snapshot show"):
        document = cli(*command.split(), "--identity", old, "-o", "json").document
        assert document["needed_keys"][0]["recipients"] == [new_recipient]
        assert list(differences(examples()[command], document)) == []
