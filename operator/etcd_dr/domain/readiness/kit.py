"""The break-glass kit: what a person must have outside the cluster, its one page, and whether it would do.

- A kit holds no secrets: it says which files must be where, and names keys by their public halves.
- A check is an answer with its next step. `failed`: a recovery would not begin with this kit; `warning`: it would, and
  the cause should be looked at; `left-out`: there is nothing to check, or an earlier answer forbids it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime
from enum import StrEnum

from etcd_dr.domain.changes.recording import KnownChanges, judge_changes
from etcd_dr.domain.cluster import LEFT_BY_34, EtcdVersion, restore_by_hand, restore_tool
from etcd_dr.domain.health.report import Severity
from etcd_dr.domain.nodes.distributions import K3S, Server
from etcd_dr.domain.signatures import NAMESPACE, SIGNERS_NAME, Signer, principal
from etcd_dr.domain.snapshots.catalogue import Catalogue, Snapshot
from etcd_dr.domain.snapshots.companions import ClosedSecrets
from etcd_dr.domain.snapshots.judgement import Judgement
from etcd_dr.domain.snapshots.keys import KeysAtHand, NeededKey, missing_for_the_next, needed_keys
from etcd_dr.domain.snapshots.manifest import TopologyMember, membership_options, plugin_of
from etcd_dr.domain.snapshots.retention import Stay
from etcd_dr.domain.text import count, long_duration, moment
from etcd_dr.errors import EtcdDrError

CONFIG_NAME, PAGE_NAME, SUMS_NAME, FACTS_NAME = "etcd-dr.yaml", "RECOVER.md", "SHA256SUMS", "kit.json"
SCRIPT_NAME = "moment.py"
NODES_CHECK = "nodes"
"""The name of the check that is a warning if node access could not be checked."""
MAKE_ANEW = "Make the kit anew: etcd-dr kit create DIRECTORY"
_BUMP = 1_000_000_000
"""Above what a cluster writes in years: nobody knows how old a kit is when it is needed."""


class KitResult(StrEnum):
    PASSED = "passed"
    WARNING = "warning"
    FAILED = "failed"
    LEFT_OUT = "left-out"


@dataclass(frozen=True, slots=True)
class KitCheck:
    """One answer."""

    name: str
    result: KitResult
    detail: str
    next_step: str = ""


def _answer(result: KitResult) -> Callable[..., KitCheck]:
    """Return what makes answers of this kind, from name, detail and next step."""
    return lambda name, detail, next_step="": KitCheck(name, result, detail, next_step)


passed, warned, failed, left_out = map(_answer, KitResult)


@dataclass(frozen=True, slots=True)
class KitFile:
    """A file that the configuration names and the kit does not hold. `setting` is its key in the configuration."""

    setting: str
    path: str


@dataclass(frozen=True, slots=True)
class KitArchive:
    """The program itself in a kit, for a machine without Python, etcd's programs or a network."""

    name: str
    """Of the file: `etcd-dr-0.1.0-linux-amd64.tar.gz`."""
    etcd_minors: tuple[str, ...]
    unpacked_bytes: int

    @property
    def directory(self) -> str:
        """What it unpacks into."""
        return self.name.partition("-linux-")[0]


@dataclass(frozen=True, slots=True)
class KitFacts:
    """What a kit is made of. `server_version` and `topology` are the newest proven snapshot's, where there is one."""

    cluster: str
    store_url: str
    """As kit.json has it."""
    store_said: str
    """As a shell takes it behind `--store`: with the endpoint."""
    made_at: datetime
    made_by: str
    tool_version: str
    recipients: tuple[str, ...]
    is_encrypted: bool
    files: tuple[KitFile, ...]
    server_version: str | None = None
    snapshot_id: str | None = None
    topology: tuple[TopologyMember, ...] = ()
    nodes: tuple[str, ...] = ()
    companions: tuple[str, ...] = field(default=())
    other_keys: tuple[NeededKey, ...] = ()
    """For snapshots that none of `recipients` opens."""
    next_recipients: tuple[str, ...] = ()
    """Those of the configuration, where the snapshots do not have them yet."""
    signers: tuple[Signer, ...] = ()
    """Whose snapshots are used; none: whoever wrote them."""
    platform: str = "etcd"
    """What runs etcd, as the newest proven snapshot has it."""
    covered_until: datetime | None = None
    """The end of the log of changes when the kit was made; None: none is recorded."""
    server: Server | None = None
    """Of k3s or RKE2, which restore their etcd themselves; None: etcd's own tool does."""
    archive: KitArchive | None = None


def worst(checks: Sequence[KitCheck]) -> KitResult:
    """Return the worst answer: failed before warning before passed."""
    results = {check.result for check in checks}
    return next((each for each in (KitResult.FAILED, KitResult.WARNING) if each in results), KitResult.PASSED)


def judged_check(name: str, judged: Judgement) -> KitCheck:
    """Return a check that says how a fact about snapshots or drills was judged."""
    return (passed if judged.is_well else warned)(name, judged.summary, judged.next_step)


def key_file_check(newest: Snapshot, closed: ClosedSecrets | None) -> KitCheck | None:
    """Judge the API server's key files by what they opened in the newest proven snapshot; None: none was tried."""
    if closed is not None:
        return warned("encrypted Secrets", closed.summary, closed.next_step)
    is_tried = bool(newest.manifest.key_files)
    return passed("encrypted Secrets", f"the API server's key file opens those of {newest.id}") if is_tried else None


def signer_check(catalogue: Catalogue) -> KitCheck:
    """Judge whether the kit trusts whoever signs today's snapshots; only where it trusts signers by
    name, or they are signed."""
    newest, others = catalogue.newest_proven, catalogue.unsigned
    if catalogue.is_signed_unasked:
        return warned(
            "signers",
            "the snapshots are signed, and the kit names nobody whose signatures count: it would restore anybody's",
            "Name the public key in trust.signers, then make the kit anew: etcd-dr kit create DIRECTORY",
        )
    anew = "If the key was changed, make the kit anew: etcd-dr kit create DIRECTORY. Else see who signed each: etcd-dr snapshot list"
    if newest is None:
        return failed("signers", f"none of {count(len(others), 'snapshot')} is signed by whom it trusts", anew)
    if later := [each for each in others if each.taken_at > newest.taken_at]:
        what = f"{count(len(later), 'snapshot')} after the newest that can be used, {newest.id}, not signed by whom it trusts"
        return warned("signers", what, anew)
    return passed("signers", f"{newest.id} is {newest.vouching.summary}")


def log_check(known: KnownChanges, problem: EtcdDrError | None, *, proven_at: datetime) -> KitCheck:
    """Judge the log of changes by its end, and by whether a key opens it. Without it a recovery
    begins with the newest snapshot."""
    if problem is not None:
        return warned("log of changes", f"the newest changes cannot be read: {problem}", problem.next_step)
    against = [each for each in judge_changes(known, proven_at=proven_at) if each.severity is not Severity.INFO]
    if against:
        return warned("log of changes", "; ".join(each.summary for each in against), against[0].next_step)
    if known.newest is None or known.age is None:
        return left_out("log of changes", "it has just begun")
    gaps = f", but for {count(len(known.times) - 1, 'gap')}" if len(known.times) > 1 else ""
    times = f"every moment from {moment(known.times[0].since)} until {long_duration(known.age)} ago can be had{gaps}"
    return passed("log of changes", f"{times}, and a key at hand opens the newest changes")


def other_keys_check(
    snapshots: Sequence[Snapshot],
    keys: KeysAtHand,
    *,
    tried_id: str,
    stay_of: Callable[[NeededKey], Stay | None] = lambda _: None,
) -> KitCheck | None:
    """Judge whether the keys at hand open all that is kept, and not only the newest; None: there is nothing to say.

    `tried_id`: the snapshot on which they were tried; the check `key` has said of its key what there is to say.
    `stay_of` tells until when snapshots need a key.
    """
    closed = needed_keys(snapshots, keys)
    needed = [each for each in closed if tried_id not in each.snapshot_ids]
    if closed and not needed:
        return None
    if needed:
        words = [str(said) for each in needed for said in (each.summary, stay_of(each)) if said is not None]
        judged = left_out if needed[0].is_at_hand is None else warned
        return judged("all snapshots", "; ".join(words), needed[0].next_step)
    if following := missing_for_the_next(snapshots, keys):
        what = f"new snapshots will need the key of {' or '.join(sorted(following))}, which is not at hand"
        return warned("all snapshots", what, "Put that key beside the kit, too.")
    if len(snapshots) < 2 or not keys.recipients or not any(each.locks for each in snapshots):
        return None
    return passed("all snapshots", f"the keys at hand open all {len(snapshots)} snapshots")


def topology_check(then: Sequence[str], now: Sequence[str]) -> KitCheck:
    """Compare the members (by their peer URLs) that the kit's page names with those of the newest snapshot."""
    gone, new = sorted(set(then) - set(now)), sorted(set(now) - set(then))
    if not gone and not new:
        return passed("members", f"the {len(now)} members are those that the page names")
    changes = [f"{what}: {', '.join(urls)}" for what, urls in (("gone", gone), ("new", new)) if urls]
    return warned("members", f"the members have changed since the kit was made; {'; '.join(changes)}", MAKE_ANEW)


def recovery_page(facts: KitFacts) -> str:
    """Return RECOVER.md."""
    return "\n".join(
        [
            *_beginning(facts),
            *_needed(facts),
            *_steps(facts),
            *(_steps_of(facts.server) if facts.server is not None else ()),
            *_members(facts),
            *_by_hand(facts),
            *_signers(facts),
            "",
        ]
    )


def _beginning(facts: KitFacts) -> Iterator[str]:
    yield f"# Recovering etcd of {facts.cluster}"
    yield f"\nMade {facts.made_at:%Y-%m-%d %H:%M} UTC by {facts.made_by} with etcd-dr {facts.tool_version}."
    yield f"Snapshots: {facts.store_said}"
    yield "\nThis directory holds no secrets. It needs no Kubernetes API and no operator: the store, the keys below and a"
    yield "way to the nodes are enough. Test it now and then, on the machine that would be used: `etcd-dr kit check .`"


def _needed(facts: KitFacts) -> Iterator[str]:
    yield "\n## 1. What you need\n"
    if facts.is_encrypted:
        yield "- One private key (age identity) that belongs to one of these recipients:"
        yield from (f"  - `{recipient}`" for recipient in facts.recipients)
        if plugins := sorted({plugin_of(recipient) for recipient in facts.recipients} - {""}):
            beside = "".join(f" and `age-plugin-{name}`" for name in plugins if name != "pq")
            yield f"- `age` 1.3 or newer{beside}, on PATH: not every key of these works without."
    else:
        yield "- No key: the newest snapshot is stored in clear."
    for each in facts.other_keys:
        newest = f"{each.newest_at.astimezone(UTC):%Y-%m-%d %H:%M} UTC"
        keys = " or ".join(f"`{_code(recipient)}`" for recipient in each.recipients)
        yield f"- For {each.snapshot_count} of {each.total} snapshots, the newest of {newest}, the key of {keys} instead."
    if facts.next_recipients:
        keys = " or ".join(f"`{recipient}`" for recipient in facts.next_recipients)
        yield f"- For snapshots taken after this page was made, the key of {keys}."
    for file in facts.files:
        yield f"- `{_code(file.path)}` ({file.setting})"
    yield "- Credentials of the store that may list, read, write and delete there: a recovery keeps its lock and its journal in"
    yield "  it. Where it can only be read, `recover run` and `recover resume` take `--without-store`."
    if facts.archive is None:
        yield f"- etcd-dr {facts.tool_version} or newer."
    else:
        yield f"- `{facts.archive.name}` from this directory, on a machine without etcd-dr: it needs neither Python nor a network."
    if facts.server is not None and facts.server.token_file not in {file.path for file in facts.files}:
        yield f"- The server token of {facts.server.distribution.name}, `{facts.server.token_file}` on a server. Without it a snapshot restores nothing."
    yield from _tools(facts)


def _tools(facts: KitFacts) -> Iterator[str]:
    version = facts.server_version
    if version is None:
        yield "- etcd and etcdutl of the cluster's minor version: <https://github.com/etcd-io/etcd/releases>"
        return
    line = ".".join(version.split(".")[:2])
    programs = "etcd and etcdctl" if line == "3.4" else "etcd and etcdutl"
    if facts.archive is not None and line in facts.archive.etcd_minors:
        yield f"- {programs} {line} (the cluster ran {version}): `{facts.archive.name}` has them, too."
        return
    yield f"- {programs} {line}, the newest there is (the cluster ran {version}), on PATH or under tools.directories:"
    yield f"  <https://github.com/etcd-io/etcd/releases/tag/v{version}>"


def _steps(facts: KitFacts) -> Iterator[str]:
    command = f"etcd-dr --config {CONFIG_NAME}"
    key = " --identity /PATH/TO/KEY" if facts.is_encrypted else ""
    yield "\n## 2. What to do"
    yield "\nIn this directory. Every command says what it would do before it does it; nothing is deleted on the way."
    yield "\n```sh"
    if facts.archive is not None:
        yield f"tar -xf {facts.archive.name} -C /opt   # as root, where etcd-dr is not installed"
        yield f"export PATH=/opt/{facts.archive.directory}/bin:$PATH"
    yield f"etcd-dr kit check .{key}              # is everything there?"
    yield f"{command} recover assess{key}      # what is lost, and every way back with what it costs"
    yield f"{command} recover run{key}         # leads through it, and asks before it changes anything"
    if facts.covered_until is not None:
        yield f"{command} snapshot list            # names the time of which every moment can be had, to the second"
        yield f"{command} recover run --at 'YYYY-MM-DD HH:MM:SS'{key}   # the cluster as it was then, in UTC"
    yield f"{command} recover status           # where it stands"
    yield f"{command} recover resume ID{key}   # goes on after an interruption, from any machine"
    yield f"{command} recover abort ID{key}    # takes back what was done"
    yield "```"
    if facts.covered_until is not None:
        yield "\nEvery change between snapshots is recorded: without `--at`, a recovery goes to the last second that is in the store."
        yield "After a deletion by mistake, name the second before it."
    yield "\nDo not start, wipe or reinstall a node by hand before `recover assess` has been read: a member that is only"
    yield "down loses nothing, and one whose data is gone may be replaced while the others live."


def _members(facts: KitFacts) -> Iterator[str]:
    yield "\n## 3. The members\n"
    if facts.nodes:
        yield f"Nodes: {', '.join(facts.nodes)}\n"
    if not facts.topology:
        yield "No snapshot was proven yet when this page was made; make it again after the first one."
        return
    yield f"As of snapshot {facts.snapshot_id}:"
    yield "\n| member | id | peer URLs | client URLs |"
    yield "| --- | --- | --- | --- |"
    for member in sorted(facts.topology, key=_label):
        cells = (_label(member), member.id, " ".join(member.peer_urls), " ".join(member.client_urls))
        yield f"| {' | '.join(map(_cell, cells))} |"
    if facts.companions:
        yield f"\nBeside the database {len(facts.companions)} files are kept (PKI, manifests, as configured):"
        yield f"`etcd-dr --config {CONFIG_NAME} snapshot fetch latest-verified --companions ./files --identity KEY`"


def _steps_of(server: Server) -> Iterator[str]:
    name = server.distribution.name
    yield f"\n### How {name} restores it"
    yield "\n`recover run` leads through these steps, with the names of the nodes filled in."
    for number, step in enumerate(server.restore_steps(), start=1):
        task, _, command = step.partition(": ")
        yield f"\n{number}. {task[:1].upper()}{task[1:]}:\n\n   ```sh\n   {command}\n   ```"


def _by_hand(facts: KitFacts) -> Iterator[str]:
    yield "\n## 4. Without etcd-dr"
    if facts.signers:
        yield "\nFirst see who signed what you fetch (section 5): whoever can write to the store can put a snapshot there."
    yield "\nFetch `data` from the newest folder of `snapshots/` that has a `manifest.json` (its `stages` say how `data` was"
    yield "made), then:"
    yield "\n```sh"
    decrypt = "age -d -i /PATH/TO/KEY data | zstd -d" if facts.is_encrypted else "zstd -d < data"
    yield f"{decrypt} > etcd.db"
    server = EtcdVersion.parse(facts.server_version or "")
    program, bump = restore_by_hand(server, bump_revision=_BUMP)
    yield f"{program} snapshot status etcd.db -w table"
    own = _OWN_RESTORES.get("k3s" if facts.server is not None else facts.platform)
    yield from own if own is not None else _on_each_member(facts, program, bump)
    if restore_tool(server) == "etcdctl":
        yield f"\n{LEFT_BY_34}."
    if facts.covered_until is not None:
        yield "\nThat is the state of the snapshot. What came later, up to any revision, is put behind it before the restore. Fetch the newest"
        yield "folder of `changes/` whose name is not later than the snapshot's, as `STRETCH`:"
        yield "\n```sh\nmkdir plain"
        decrypt = " | age -d -i /PATH/TO/KEY" if facts.is_encrypted else ""
        yield f'for SEGMENT in STRETCH/*; do tail -n +2 "$SEGMENT"{decrypt} | zstd -d > "plain/${{SEGMENT##*/}}"; done'
        yield f"python3 {SCRIPT_NAME} etcd.db REVISION then.db plain/*      # Python 3.11 or newer; `then.db` is restored instead\n```"
    if own is None:
        yield "\nStop every kube-apiserver first, move the old data directories aside (never delete them), start all members"
        yield "together, and restart the API servers, controllers and kubelets afterwards."


def _on_each_member(facts: KitFacts, program: str, bump: Sequence[str]) -> Iterator[str]:
    yield "# on each member, with its own name and URL, and with ONE new token for all of them:"
    first = next(iter(membership_options(facts.topology, "NEW-TOKEN").values()))
    options = (*first, " ".join((*bump, "--data-dir NEW-DIRECTORY")))
    yield " \\\n  ".join((f"{program} snapshot restore etcd.db", *options))
    yield "```"


_RAISED = (
    f"etcdutl snapshot restore etcd.db --data-dir raised --bump-revision {_BUMP} --mark-compacted   # 3.5.10 or later",
    "{ cat raised/member/snap/db; openssl dgst -sha256 -binary raised/member/snap/db; } > raised.db",
)
_OWN_RESTORES = {
    "talos": (
        *_RAISED,
        "talosctl -e NODE -n NODE bootstrap --recover-from=./raised.db",
        "```",
        "\nThe last command is for one control plane node, once etcd is wiped on all of them; the others join by themselves. `etcd-dr docs talos`",
        "has every step. Print it now, and keep it here.",
    ),
    "k3s": (
        *_RAISED,
        f"{Server(K3S).restore('raised.db')}   # on RKE2: rke2",
        "```",
        "\nThe last command is for one server, while all of them are stopped; the others join it anew. `etcd-dr docs watching` has every step.",
        "Print it now, and keep it here. Without the server token nothing is restored.",
    ),
}
"""What restores with a command of its own, and raises no revisions: so the file has them raised."""


def allowed_signers(signers: Sequence[Signer]) -> str:
    """Return the text of `allowed_signers`, one line a key."""
    return "".join(f"{principal(signer.name)} {signer.key}\n" for signer in signers)


def _signers(facts: KitFacts) -> Iterator[str]:
    if not facts.signers:
        return
    yield "\n## 5. Whom to trust"
    yield "\netcd-dr uses a snapshot only if one of these keys signed it, and says so of each: `snapshot list`."
    yield "\n| signer | key |"
    yield "| --- | --- |"
    for signer in facts.signers:
        yield f"| {principal(signer.name)} | `{signer.key}` |"
    yield "\nA recovery signs its plan and its journal with `--signing-key FILE`, the private half of one of them. Without it, another machine"
    yield "resumes that recovery with `--trust-unsigned ID` alone."
    yield f"\nA snapshot that none of them signed is used with `--trust-unsigned ID` alone. `{SIGNERS_NAME}` has the same keys for the stock"
    yield "`ssh-keygen`, which checks a manifest without etcd-dr (`ID` is the name of its folder):"
    yield "\n```sh"
    yield """printf %s "$(sed -E 's/,"signature":"[^"]*"\\}$/}/' manifest.json)" > signed"""
    yield "{ echo '-----BEGIN SSH SIGNATURE-----'"
    yield """  sed -E 's/.*"signature":"([^"]*)"\\}$/\\1/' manifest.json | fold -w 70; echo"""
    yield "  echo '-----END SSH SIGNATURE-----'; } > signature"
    yield f"ssh-keygen -Y verify -f {SIGNERS_NAME} -I {principal(facts.signers[0].name)} \\"
    yield f"  -n '{NAMESPACE}{facts.cluster}/snapshots/ID/manifest.json' -s signature < signed"
    yield "sha256sum data   # is the manifest's stored_digest"
    yield "```"


def _label(member: TopologyMember) -> str:
    return f"{member.name or 'never started'}{' (learner)' if member.is_learner else ''}"


def _cell(text: str) -> str:
    return "".join(c for c in text if c.isprintable()).replace("|", "\\|").replace("<", "&lt;")


def _code(text: str) -> str:
    return "".join(c for c in text if c.isprintable() and c != "`")
