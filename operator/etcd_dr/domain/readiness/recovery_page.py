"""Renders RECOVER.md, the recovery instructions in a break-glass kit."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from datetime import UTC
from itertools import groupby
from textwrap import indent

from etcd_dr.domain.etcd_version import ETCDCTL_34_RESTORE_WARNING, EtcdVersion, manual_restore_command, restore_tool
from etcd_dr.domain.nodes.distributions import DistributionServer
from etcd_dr.domain.platforms import platform_of_source
from etcd_dr.domain.readiness.kit import CONFIG_NAME, SCRIPT_NAME, KitFacts
from etcd_dr.domain.signatures import ALLOWED_SIGNERS_NAME, SIGNATURE_NAMESPACE_PREFIX, principal
from etcd_dr.domain.snapshots.manifest import TopologyMember, membership_options, plugin_of
from etcd_dr.domain.text import format_count
from etcd_dr.hints import ShellCommand, hint_parts

_STORE_EXTRAS = {"azure", "gcs"}
_REVISION_BUMP = 1_000_000_000
"""The amount by which a manual restore increases the revision.

It is large enough to cover years of writes, because the break-glass kit may be old when it is used.
"""


def render_recovery_page(facts: KitFacts) -> str:
    return "\n".join(
        [
            *_introduction(facts),
            *_prerequisites_section(facts),
            *_recovery_section(facts),
            *(_distribution_section(facts.server) if facts.server is not None else ()),
            *_members_section(facts),
            *_manual_restore_section(facts),
            *_signers_section(facts),
            "",
        ]
    )


def _introduction(facts: KitFacts) -> Iterator[str]:
    yield f"# Recover the etcd cluster {facts.cluster}"
    yield f"\nCreated {facts.created_at:%Y-%m-%d %H:%M} UTC by {facts.created_by} with etcd-dr {facts.tool_version}."
    yield f"Snapshot store: {facts.store_argument}"
    yield from (f"Copy in store {store.name}: {store.argument}" for store in facts.stores[1:])
    yield (
        "\nThis break-glass kit contains no secrets. A recovery requires access to the store, the keys listed "
        "below, and access to the nodes. It does not require the Kubernetes API or the operator."
    )
    yield "\nTest the kit regularly on the machine that you would recover from: `etcd-dr recover kit check .`"


def _prerequisites_section(facts: KitFacts) -> Iterator[str]:
    yield "\n## 1. Prerequisites\n"
    if facts.is_encrypted:
        yield "- The age identity (private key) for one of these recipients:"
        yield from (f"  - `{recipient}`" for recipient in facts.recipients)
        if plugins := sorted({plugin_of(recipient) for recipient in facts.recipients} - {""}):
            plugin_names = "".join(f" and `age-plugin-{name}`" for name in plugins if name != "pq")
            yield f"- `age` 1.3 or later{plugin_names} on PATH (required for at least one of these keys)."
    else:
        yield "- No key is required, because the newest snapshot is unencrypted."
    for needed_key in facts.other_keys:
        newest = f"{needed_key.newest_at.astimezone(UTC):%Y-%m-%d %H:%M} UTC"
        keys = " or ".join(f"`{_sanitize_inline_code(recipient)}`" for recipient in needed_key.recipients)
        yield (
            f"- The private key for {keys} (required for {needed_key.snapshot_count} of "
            f"{format_count(needed_key.total, 'snapshot')}, the newest taken at {newest})."
        )
    if facts.next_recipients:
        keys = " or ".join(f"`{recipient}`" for recipient in facts.next_recipients)
        yield f"- The private key for {keys}, to decrypt snapshots taken after this kit was created."
    for file in facts.files:
        yield f"- `{_sanitize_inline_code(file.path)}` ({file.setting})"
    yield from _store_prerequisites(facts)
    if facts.archive is None:
        yield f"- etcd-dr {facts.tool_version} or later."
        if extras := ",".join(sorted({store.kind for store in facts.stores} & _STORE_EXTRAS)):
            yield f"  If you install it with pip, include the extras: `etcd-dr[{extras}]`."
    else:
        yield (
            f"- `{facts.archive.name}` from this directory, if etcd-dr is not installed. It does not require Python "
            "or network access."
        )
    if facts.server is not None and facts.server.token_file not in {file.path for file in facts.files}:
        yield (
            f"- The {facts.server.distribution.name} server token (`{facts.server.token_file}` on a server). You "
            "cannot restore a snapshot without it."
        )
    yield from _required_tools(facts)


def _store_prerequisites(facts: KitFacts) -> Iterator[str]:
    if facts.redundant_stores:
        yield (
            "- Credentials for at least one of these stores, with list, read, write and delete permissions. A "
            "recovery keeps its lock and its journal in every store that it can reach."
        )
    else:
        yield (
            "- Credentials for the store, with list, read, write and delete permissions. A recovery keeps its lock "
            "and its journal in the store."
        )
    yield "  If you have only read access, add `--no-store-writes` to `restore` and `recover resume`."
    for store in facts.stores:
        yield f"  - `{_sanitize_inline_code(store.url)}` requires {store.credentials}."
        yield from (f"    - `{_sanitize_inline_code(file.path)}` ({file.setting})" for file in store.files)


def _required_tools(facts: KitFacts) -> Iterator[str]:
    version = facts.server_version
    if version is None:
        yield "- etcd and etcdutl for the cluster's minor version: <https://github.com/etcd-io/etcd/releases>"
        return
    minor = ".".join(version.split(".")[:2])
    programs = "etcd and etcdctl" if minor == "3.4" else "etcd and etcdutl"
    if facts.archive is not None and minor in facts.archive.etcd_minors:
        yield f"- {programs} {minor} (the cluster ran {version}). Both are included in `{facts.archive.name}`."
        return
    yield (
        f"- The latest patch release of {programs} {minor} (the cluster ran {version}), on PATH or in "
        "`tools.directories`:"
    )
    yield f"  <https://github.com/etcd-io/etcd/releases/tag/v{version}>"


def _recovery_section(facts: KitFacts) -> Iterator[str]:
    command = f"etcd-dr --config {CONFIG_NAME}"
    key = " --identity /PATH/TO/KEY" if facts.is_encrypted else ""
    yield "\n## 2. Recover the cluster"
    yield (
        "\nRun these commands in this directory. Each command shows its plan before it changes anything. No data is "
        "deleted."
    )
    yield "\n```sh"
    if facts.archive is not None:
        yield f"tar -xf {facts.archive.name} -C /opt   # as root, if etcd-dr is not installed"
        yield f"export PATH=/opt/{facts.archive.directory}/bin:$PATH"
    yield f"etcd-dr recover kit check .{key}              # check the prerequisites"
    yield f"{command} restore{key}             # recover with the least destructive method; prompts before any change"
    if facts.covered_until is not None:
        yield f"{command} snapshot list            # show the point-in-time recovery window"
        yield f"{command} restore --at 'YYYY-MM-DD HH:MM:SS'{key}   # restore to a point in time (UTC)"
    yield f"{command} recover status           # show the progress of a recovery"
    yield f"{command} recover resume ID{key}   # resume an interrupted recovery from any machine"
    yield f"{command} recover abort ID{key}    # undo the completed steps"
    yield "```"
    if facts.covered_until is not None:
        yield (
            "\nAll changes between snapshots are recorded. Without `--at`, a recovery restores to the latest "
            "point in time that is in the store."
        )
        yield "To undo an accidental deletion, specify a time one second before the deletion."
    if facts.redundant_stores:
        names = ", ".join(f"`{store.name}`" for store in facts.stores)
        yield (
            "\nThese commands use the newest data in any store that they can read, so they also work if a store is "
            f"lost. To restore from one specific store, add `--store NAME` with one of these names: {names}."
        )
    yield "\nDo not start, wipe or reinstall a node manually until you have read the output of `restore`."
    yield (
        "Stopping a member does not delete its data. If a member has lost its data, you can replace the member "
        "while the others are running."
    )


def _members_section(facts: KitFacts) -> Iterator[str]:
    yield "\n## 3. Cluster members\n"
    if facts.nodes:
        yield f"Nodes: {', '.join(facts.nodes)}\n"
    if not facts.topology:
        yield (
            "There was no verified snapshot when this kit was created. Create the kit again after the first "
            "snapshot is verified."
        )
        return
    yield f"As of snapshot {facts.snapshot_id}:"
    yield "\n| Member | ID | Peer URLs | Client URLs |"
    yield "| --- | --- | --- | --- |"
    for member in sorted(facts.topology, key=_member_label):
        cells = (_member_label(member), member.id, " ".join(member.peer_urls), " ".join(member.client_urls))
        yield f"| {' | '.join(map(_escape_table_cell, cells))} |"
    if facts.control_plane_files:
        yield (
            f"\nThe snapshot includes {format_count(len(facts.control_plane_files), 'control-plane file')} (PKI and manifests, "
            "as configured). To download the control-plane files, run:"
        )
        yield f"`etcd-dr --config {CONFIG_NAME} snapshot download latest-verified --control-plane-files ./files --identity KEY`"


def _distribution_section(server: DistributionServer) -> Iterator[str]:
    name = server.distribution.name
    yield f"\n### Restore procedure for {name}"
    yield "\n`restore` guides you through these steps and fills in the node names."
    for number, step in enumerate(server.restore_steps(), start=1):
        yield f"\n{number}. {_list_item(step)}"


def _list_item(step: str) -> str:
    blocks: list[str] = []
    for is_command, parts in groupby(hint_parts(step), key=lambda part: isinstance(part, ShellCommand)):
        lines = [part.text if isinstance(part, ShellCommand) else part for part in parts]
        blocks.append("\n".join(["```sh", *lines, "```"] if is_command else lines))
    return indent("\n\n".join(blocks), "   ").lstrip()


def _manual_restore_section(facts: KitFacts) -> Iterator[str]:
    yield "\n## 4. Restore without etcd-dr"
    platform_restore = platform_of_source("k3s" if facts.server is not None else facts.platform).backups.kit_restore(
        "raised.db"
    )
    if platform_restore is None:
        yield (
            "\nDownload and check the snapshot first. Before you restore it, stop every kube-apiserver and "
            "every etcd member, and move the old data directories aside. Do not delete them."
        )
    if facts.signers:
        yield (
            "\nVerify the snapshot's signature before you use it (section 5). Anyone with write access to the store "
            "can add a "
            "snapshot to it."
        )
    yield "\nDownload `data` from the newest folder in `snapshots/` that contains a `manifest.json`."
    yield "The `stages` field of the manifest lists how `data` was compressed and encrypted."
    yield "Move both files to an empty directory, and run these commands there:"
    yield "\n```sh"
    decrypt = "age -d -i /PATH/TO/KEY data | zstd -d" if facts.is_encrypted else "zstd -d < data"
    yield f"{decrypt} > etcd.db"
    server = EtcdVersion.parse(facts.server_version or "")
    program, bump = manual_restore_command(server, bump_revision=_REVISION_BUMP)
    yield f"{program} snapshot status etcd.db -w table"
    if platform_restore is None:
        yield from _member_restore_commands(facts, program, bump)
    else:
        yield from (*_REVISION_BUMP_COMMANDS, platform_restore.command, "```", f"\n{platform_restore.note}")
    if restore_tool(server) == "etcdctl":
        yield f"\n{ETCDCTL_34_RESTORE_WARNING}."
    if facts.covered_until is not None:
        yield (
            "\nThese commands restore the state at the time of the snapshot. To restore to a later revision, "
            "first apply the change log to the snapshot."
        )
        yield (
            "Sort the folder names in `changes/` alphabetically. Find the folder named after the snapshot or, "
            "if there is none, the last folder that sorts before the snapshot's name. Download the folder to a "
            "local directory named `STRETCH`, and run:"
        )
        yield "\n```sh\nmkdir plain"
        decrypt = " | age -d -i /PATH/TO/KEY" if facts.is_encrypted else ""
        yield f'for SEGMENT in STRETCH/*; do tail -n +2 "$SEGMENT"{decrypt} | zstd -d > "plain/${{SEGMENT##*/}}"; done'
        yield (
            f"python3 {SCRIPT_NAME} etcd.db REVISION then.db plain/*      # requires Python 3.11 or later; restore "
            "then.db instead of etcd.db\n```"
        )
    if platform_restore is None:
        yield (
            "\nAfter the restore, start all members at the same time. Then restart the API servers, controllers and "
            "kubelets."
        )


def _member_restore_commands(facts: KitFacts, program: str, bump: Sequence[str]) -> Iterator[str]:
    yield "# Run on each member with its own name and URL. Use the SAME new token on all members."
    first = next(iter(membership_options(facts.topology, "NEW-TOKEN").values()))
    options = (*first, " ".join((*bump, "--data-dir NEW-DIRECTORY")))
    yield " \\\n  ".join((f"{program} snapshot restore etcd.db", *options))
    yield "```"


_REVISION_BUMP_COMMANDS = (
    (
        f"etcdutl snapshot restore etcd.db --data-dir raised --bump-revision {_REVISION_BUMP} --mark-compacted   # 3.5.10 "
        "or later"
    ),
    "{ cat raised/member/snap/db; openssl dgst -sha256 -binary raised/member/snap/db; } > raised.db",
)


def _signers_section(facts: KitFacts) -> Iterator[str]:
    if not facts.signers:
        return
    yield "\n## 5. Trusted signers"
    yield (
        "\netcd-dr uses a snapshot only if one of these keys signed it. `snapshot list` shows the signature status "
        "of each snapshot."
    )
    yield "\n| Signer | Public key |"
    yield "| --- | --- |"
    for signer in facts.signers:
        yield f"| {principal(signer.name)} | `{signer.key}` |"
    yield (
        "\nTo sign the plan and the journal of a recovery, specify your key with `--identity FILE`. A separate "
        "signing key needs `--signing-key FILE`."
    )
    yield "To resume an unsigned recovery from another machine, you must specify `--trust-unsigned ID`."
    yield (
        "\nTo use a snapshot that has no trusted signature, you must specify `--trust-unsigned "
        f"ID`.\n\n`{ALLOWED_SIGNERS_NAME}` contains the same keys in OpenSSH format."
    )
    yield "To verify a manifest without etcd-dr, use `ssh-keygen`. Replace `ID` with the name of the snapshot's folder:"
    yield "\n```sh"
    yield """printf %s "$(sed -E 's/,"signature":"[^"]*"\\}$/}/' manifest.json)" > signed"""
    yield "{ echo '-----BEGIN SSH SIGNATURE-----'"
    yield """  sed -E 's/.*"signature":"([^"]*)"\\}$/\\1/' manifest.json | fold -w 70; echo"""
    yield "  echo '-----END SSH SIGNATURE-----'; } > signature"
    yield f"ssh-keygen -Y verify -f {ALLOWED_SIGNERS_NAME} -I {principal(facts.signers[0].name)} \\"
    yield f"  -n '{SIGNATURE_NAMESPACE_PREFIX}{facts.cluster}/snapshots/ID/manifest.json' -s signature < signed"
    yield "sha256sum data   # must match stored_digest in the manifest"
    yield "```"


def _member_label(member: TopologyMember) -> str:
    return f"{member.name or 'never started'}{' (learner)' if member.is_learner else ''}"


def _escape_table_cell(text: str) -> str:
    return "".join(char for char in text if char.isprintable()).replace("|", "\\|").replace("<", "&lt;")


def _sanitize_inline_code(text: str) -> str:
    return "".join(char for char in text if char.isprintable() and char != "`")
