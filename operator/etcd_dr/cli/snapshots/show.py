"""`etcd-dr snapshot list` and `show`, and what commands about snapshots share: how one is named, and the words that show it.

- It is named by an argument, `--at`, `--at-revision`, or the command's own default. Where the log of changes covers it, a time or
  a revision is exactly that moment (`choose_moment`). What only keeps, signs or removes snapshots means one of them (`choose`).
- `--trust-unsigned` takes ids and no word such as `latest`, because only what a person has seen can be trusted, and holds for
  one command. Where nothing else names a snapshot, the one that is trusted is the one that is meant.
- Of companions only names, sizes and what was missing are shown, never content.
- Of which times every moment can be had rests on the names in the store alone: until when changes are there, and whether
  that is so recent that somebody still records.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from itertools import islice, pairwise
from typing import TYPE_CHECKING, Any

from etcd_dr.cli.output import (
    STYLE_OF,
    Cell,
    Output,
    Page,
    Table,
    Word,
    draw,
    facts,
    hint_block,
    long_document_text,
    table,
)
from etcd_dr.cli.run import Place, Run, open_place, open_place_to_read
from etcd_dr.cli.snapshots.hidden import hidden_document, hidden_page
from etcd_dr.cli.snapshots.usage import usage_page
from etcd_dr.commands import Meant, SnapshotList, SnapshotShow
from etcd_dr.domain.signatures import Standing
from etcd_dr.domain.snapshots.catalogue import Catalogue
from etcd_dr.domain.snapshots.proof import Proof, ProofResult
from etcd_dr.domain.snapshots.snapshot import DataPresence, Snapshot
from etcd_dr.domain.text import ago, count, duration, is_ahead, long_duration, moment, size, table_age
from etcd_dr.domain.usage import how_to_see_more
from etcd_dr.errors import StoreError, UsageError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.workflows.snapshots.catalogue import read_catalogue

if TYPE_CHECKING:
    from etcd_dr.domain.changes.change_log import ChangeLog, Moment
    from etcd_dr.domain.snapshots.keys import NeededKey
    from etcd_dr.domain.snapshots.manifest import CompanionsFacts, KeyFileTrial, Manifest
    from etcd_dr.domain.snapshots.selection import Selector

_MOST_GAPS = 5
_MOST_ELSEWHERE = 10
_MOST_OF_A_NAME = 24
_DATA_WORDS = {DataPresence.MISSING: "DATA MISSING", DataPresence.SIZE_DIFFERS: "SIZE DIFFERS"}
_STANDING_WORDS: dict[Standing, Word] = {
    Standing.UNSIGNED: ("unsigned", "doubtful"),
    Standing.UNTRUSTED: ("NOT TRUSTED", "bad"),
    Standing.BROKEN: ("INVALID", "bad"),
}


def parse_choice(meant: Meant, *, default: str | None = None) -> Selector:
    """Return the selector that is meant. Raises UsageError for several, and for none where there is no default."""
    from etcd_dr.domain.snapshots.selection import named_selector, parse_selector

    if named := named_selector(meant.snapshot, at=meant.at, revision=meant.revision, now=datetime.now(UTC)):
        return named
    if default is None:
        raise UsageError(
            "no snapshot was specified",
            next_step=hint(
                "Specify a snapshot ID, --at TIME or --revision N. List the available snapshots:",
                ShellCommand("etcd-dr snapshot list"),
            ),
        )
    return parse_selector(default)


def choose(run: Run, catalogue: Catalogue, selector: Selector, *, uses_content: bool = True) -> Snapshot:
    """Return the snapshot that is meant, and note what was assumed. Raises as `select`."""
    from etcd_dr.domain.snapshots.selection import select

    selection = select(catalogue, selector, uses_content=uses_content)
    if selection.note:
        run.note(run.paste.completed(f"{selection.snapshot.id}: {selection.note}"))
    if uses_content:
        _warn_of_caution(run, catalogue, selection.snapshot)
    return selection.snapshot


def _warn_of_caution(run: Run, catalogue: Catalogue, snapshot: Snapshot) -> None:
    if caution := catalogue.cautions.get(snapshot.summary.id):
        run.warn(caution.message)


def choose_moment(
    run: Run, place: Place, catalogue: Catalogue, selector: Selector, *, uses_content: bool = True
) -> Moment:
    """Return the moment that is meant, and note what was assumed, and what is taken instead. Raises as `select_moment`.

    Only for a time or a revision the log is looked for, which is one listing.
    """
    from etcd_dr.domain.changes.change_log import Moment
    from etcd_dr.domain.snapshots.selection import AtRevision, AtTime

    if not isinstance(selector, AtTime | AtRevision) or not any(place.store.list_folders(place.layout.changes)):
        return Moment.of(choose(run, catalogue, selector, uses_content=uses_content))
    from etcd_dr.domain.changes.choosing import select_moment
    from etcd_dr.workflows.changes.read import read_change_log

    log = read_change_log(place.archive)
    found = select_moment(catalogue, log, selector, uses_content=uses_content, now=place.context.clock.now())
    if found.note:
        note = found.note if found.moment.segments else f"{found.moment.snapshot.id}: {found.note}"
        run.note(run.paste.completed(note))
    if uses_content:
        _warn_of_caution(run, catalogue, found.moment.snapshot)
    return found.moment


def only_trusted(trusted: Sequence[str] | None, *, instead_of: str | None = None, at: str | None = None) -> str | None:
    """Return the snapshot that is meant where none is named, nor a time `at`: the only one that was trusted, else
    `instead_of`.
    """
    return trusted[0] if trusted and len(trusted) == 1 and at is None else instead_of


def usable_catalogue(place: Place, trusted: Sequence[str] | None) -> Catalogue:
    """Read the catalogue; what was trusted by its id can be chosen like any other. Raises StoreError, and as `trust_named`."""
    from etcd_dr.domain.snapshots.selection import trust_named

    return trust_named(read_catalogue(place.archive), trusted or ())


def find_log(run: Run, place: Place) -> ChangeLog | None:
    """Return the log of changes; None: there is none, or the store does not list it, which is noted. Snapshots are
    shown all the same.
    """
    try:
        if not any(place.store.list_folders(place.layout.changes)):
            return None  # and nothing of it is loaded
        from etcd_dr.workflows.changes.read import read_change_log

        return read_change_log(place.archive)
    except StoreError as error:
        run.note(f"cannot read the change log, so only snapshots are shown: {error}")
        return None


def coverage(log: ChangeLog | None, catalogue: Catalogue, *, now: datetime) -> dict[str, Any] | None:
    """Return of which times every moment can be had, the newest first, and whether changes are still recorded; None:
    there is no log.
    """
    if log is None or not log.spans:
        return None
    return {"is_recorded": log.is_followed(now=now), "covered": log.covered(catalogue.snapshots)[::-1]}


def draw_covered(run: Run, log: ChangeLog | None, catalogue: Catalogue, *, now: datetime) -> Page:
    """Say the same to people, with a line for each gap."""
    if log is None or not log.spans:
        return
    covered = log.covered(catalogue.snapshots)[::-1]
    if not covered:
        yield "point-in-time recovery is not available: none of these snapshots is a base snapshot for the change log"
        return
    widest = replace(covered[0], since=covered[-1].since)
    yield f"the change log covers {widest.words(now=now)}"
    for later, earlier in islice(pairwise(covered), _MOST_GAPS):
        length = long_duration(later.since - earlier.until)
        yield f"  gap from {moment(earlier.until)} to {moment(later.since)} ({length})"
    if len(covered) - 1 > _MOST_GAPS:
        yield f"  {count(len(covered) - 1 - _MOST_GAPS, 'older gap')} not shown (use -o json)"
    if not log.is_followed(now=now):
        yield hint_block(
            run.paste.completed(hint("recording has stopped. To find the cause, run:", ShellCommand("etcd-dr health"))),
            label="  ",
        )


def moment_facts(found: Moment) -> Iterator[tuple[str, Cell]]:
    """Yield what leads from the snapshot to the moment that was named, if anything does."""
    if not found.segments:
        return
    first = found.segments[0].name.first
    last = found.segments[-1].name.last
    yield "point in time", f"{moment(found.at)} (the snapshot below plus later changes)"
    upto = (
        f"up to revision {found.revision}"
        if found.revision is not None
        else f"revisions {first} to {last} (upper bound)"
    )
    yield "changes", f"{upto}, {size(sum(each.size_bytes for each in found.segments))} stored"
    yield "", ""


def moment_document(found: Moment) -> dict[str, Any] | None:
    if not found.segments:
        return None
    from etcd_dr.domain.documents import as_document

    stored = sum(each.size_bytes for each in found.segments)
    return {"at": as_document(found.at), "revision": found.revision, "stored_bytes": stored}


def list_snapshots(run: Run, options: SnapshotList) -> None:
    with open_place_to_read(run) as place:
        catalogue = read_catalogue(place.archive, newest=options.limit)
        url = place.store.url(place.layout.root)
        log = find_log(run, place)
        elsewhere = () if catalogue.everything else tuple(_elsewhere(run, place))
        needed = _needed_keys(place, catalogue.snapshots)
        is_signed = place.store.signatures.are_asked_for
    now = place.context.clock.now()
    everything = catalogue.everything[-options.limit :] if options.limit else catalogue.everything

    def page() -> Page:
        rows = (
            (
                each.summary.id,
                table_age(each.taken_at, now=now),
                str(each.summary.revision),
                size(each.summary.database_bytes),
                proven_word(each),
                *([signer_word(each)] if is_signed else []),
                _marks(each, catalogue),
            )
            for each in reversed(everything)
        )
        headings = ("ID", "AGE", "REVISION", "DATABASE", "VERIFIED", *(["SIGNED BY"] if is_signed else []), "")
        if everything:
            yield table(headings, rows, right=headings[1:4])
        elif not catalogue.hidden:
            yield f"no snapshots found for cluster {catalogue.cluster} in {place.shell_url(place.layout.root)}"
            if place.target.watch is not None:
                yield hint_block(
                    run.paste.completed(hint("To check the external backups, run:", ShellCommand("etcd-dr watch"))),
                    label="",
                )
        yield from hidden_page(run, catalogue)
        yield from _explain_cautions(everything, catalogue)
        yield from draw_covered(run, log, catalogue, now=now)
        for cluster, _, there in elsewhere[:_MOST_ELSEWHERE]:
            command = f"etcd-dr snapshot list --store {there} --cluster {cluster}"
            yield hint_block(
                run.paste.completed(
                    hint(f"Found snapshots of cluster {cluster}. To list them, run:", ShellCommand(command))
                ),
                label="",
            )
        for each in needed:
            yield hint_block(run.paste.completed(hint(f"{each.summary}.", each.next_step)), label="")
        if catalogue.unsigned or catalogue.vanished:
            yield from _draw_signatures(run, catalogue)
        yield from _draw_incomplete(catalogue, now=now)

    def document() -> Iterator[str]:
        from etcd_dr.domain.documents import as_document, catalogue_document

        places = [{"cluster": cluster, "store": there} for cluster, there, _ in elsewhere]
        beside = {
            **catalogue_document(replace(catalogue, snapshots=()), store=url),
            "hidden_warning": hidden_document(run, catalogue),
            "elsewhere": places,
            "needed_keys": as_document(needed),
            "changes": as_document(coverage(log, catalogue, now=now)),
        }
        snapshots = (
            {**as_document(each), "caution": as_document(catalogue.cautions.get(each.summary.id))}
            for each in reversed(catalogue.snapshots)
        )
        return long_document_text(run.output, beside, "snapshots", snapshots)

    if run.output is Output.TABLE:
        draw(run.screen, page())
    else:
        for piece in document():
            run.screen.write(piece)


def _draw_incomplete(catalogue: Catalogue, *, now: datetime) -> Page:
    for entry in catalogue.unreadable:
        yield f"unreadable: {entry.name}: {entry.reason}"
    for left in catalogue.uncommitted:
        objects = f"{count(left.object_count, 'object')}, {size(left.size_bytes)}"
        old = table_age(left.newest_object_at, now=now)
        yield f"incomplete upload: {left.name}: {objects}, {old} old"


def _marks(snapshot: Snapshot, catalogue: Catalogue) -> Cell:
    marks = ["pinned"] if snapshot.is_pinned else []
    if caution := catalogue.cautions.get(snapshot.summary.id):
        return (", ".join([caution.kind.label, *marks]), "doubtful")
    return ", ".join(marks)


def _explain_cautions(listed: Sequence[Snapshot], catalogue: Catalogue) -> Page:
    """Yield the message of the newest caution of each kind in the list."""
    cautions = (catalogue.cautions.get(snapshot.summary.id) for snapshot in listed)
    for kind, message in {caution.kind: caution.message for caution in cautions if caution}.items():
        yield f"{kind.label}: {message}"


def signer_word(snapshot: Snapshot) -> Word:
    """Return who vouches for a snapshot, so short that the table stays readable; `show` has the whole name."""
    name = snapshot.vouching.signer
    shown = name if len(name) <= _MOST_OF_A_NAME else f"{name[: _MOST_OF_A_NAME - 3]}..."
    return _STANDING_WORDS.get(snapshot.vouching.standing, (shown, ""))


def _draw_signatures(run: Run, catalogue: Catalogue) -> Page:
    """Say what is not signed as it should be, and what to do."""
    from etcd_dr.domain.snapshots.judgement import judge_signatures
    from etcd_dr.domain.snapshots.selection import nobody_vouches

    told = [(each.summary, each.next_step) for each in judge_signatures(catalogue)]
    if catalogue.unsigned and not catalogue.snapshots:
        told.append(nobody_vouches(catalogue))
    for summary, next_step in told:
        yield summary
        yield hint_block(run.paste.completed(next_step), label="  next: ")


def _needed_keys(place: Place, snapshots: Sequence[Snapshot]) -> tuple[NeededKey, ...]:
    """Return the keys that are needed beside those at hand; where nothing is encrypted, nothing is loaded for it."""
    if not any(each.locks for each in snapshots):
        return ()
    from etcd_dr.domain.snapshots.keys import KeysAtHand, needed_keys

    if not (place.has_settings and place.target.may_name_keys):
        return needed_keys(snapshots, KeysAtHand(frozenset(), (), frozenset()))
    from etcd_dr.adapters.identity_files import known_keys

    return needed_keys(snapshots, known_keys(place.target.encryption))


def _elsewhere(run: Run, place: Place) -> Iterator[tuple[str, str, str]]:
    """Yield clusters that have snapshots near a place that has none, each with its URL for programs, and as a shell
    takes it behind `--store`."""
    from etcd_dr.config.layers import STORE_VARIABLE
    from etcd_dr.config.stores import DirectorySection, is_directory
    from etcd_dr.domain.layout import FORMAT_VERSION
    from etcd_dr.wiring import open_store
    from etcd_dr.workflows.clusters import find_elsewhere

    section = place.target.need_store()
    said = run.options.store or run.environment.get(STORE_VARIABLE, "")
    settings = said[said.index("?") :] if section.directory is None and "?" in said else ""
    for layout in find_elsewhere(place.store, prefix=section.prefix, cluster=place.cluster):
        yield layout.cluster, f"{place.store.url(layout.root)}{settings}", place.shell_url(layout.root)
    above = section.directory.path.parent if section.directory is not None else None
    if above is not None and is_directory(above / FORMAT_VERSION):
        outer = section.model_copy(update={"directory": DirectorySection(path=above), "prefix": ""})
        with closing(open_store(outer, place.context, place.target.trust)) as store:
            for layout in find_elsewhere(store, prefix="", cluster="", levels=0):
                yield layout.cluster, store.url(layout.root), shlex.quote(store.url(layout.root))


def show(run: Run, options: SnapshotShow) -> None:
    selector = parse_choice(options.meant, default="latest")
    with open_place(run) as place:
        catalogue = read_catalogue(place.archive)
        moment_there = choose_moment(run, place, catalogue, selector, uses_content=False)
        chosen = moment_there.snapshot
        url, said = (named(place.layout.data(chosen.id)) for named in (place.store.url, place.shell_url))
        needed = [each for each in _needed_keys(place, catalogue.everything) if str(chosen.id) in each.snapshot_ids]
    now = place.context.clock.now()
    manifest = chosen.manifest
    stored = {"manifest": chosen.manifest, "proofs": chosen.proofs, "pin": chosen.pin}
    usage = manifest.usage.table if manifest.usage is not None else None
    caution = catalogue.cautions.get(manifest.id)

    def page() -> Page:
        if caution is not None:
            yield (f"warning: {caution.message}", "doubtful")
        yield facts([*moment_facts(moment_there), *_facts(chosen, now), ("data", said)])
        yield ""
        if manifest.topology:
            yield _members(manifest)
            yield ""
        if usage is not None:
            yield from usage_page(usage)
        if more := how_to_see_more(usage, revision=manifest.database.revision):
            yield hint_block(run.paste.completed(more), label="")
        yield ""
        if manifest.companions is not None:
            yield table(("COMPANION FILE", "SIZE", "MODE", ""), _companions(manifest.companions), right=("SIZE",))
            yield ""
        yield from closed_page(run, manifest.key_files)
        yield from _damage(run, manifest)
        for each in needed:
            yield hint_block(run.paste.completed(hint(f"{each.summary}.", each.next_step)), label="")
        if not chosen.proofs:
            yield "no verification results: this copy of the snapshot has never been verified"
            return
        rows = (
            (each.level.value, result_word(each.result), table_age(each.at, now=now), each.made_from.value, each.detail)
            for each in chosen.proofs
        )
        yield table(("LEVEL", "RESULT", "AGE", "SOURCE", "DETAIL"), rows)

    from etcd_dr.domain.documents import as_document

    document = {
        **as_document(chosen),
        "caution": as_document(caution),
        "data_url": url,
        **as_document(stored),
        "needed_keys": as_document(needed),
        "moment": moment_document(moment_there),
        "usage": as_document(usage),
    }
    run.answer(document, page)


def _facts(snapshot: Snapshot, now: datetime) -> Iterator[tuple[str, Cell]]:
    manifest = snapshot.manifest
    database = snapshot.manifest.database
    source = snapshot.manifest.source
    pin = snapshot.pin
    compacted = "never compacted" if database.compact_revision < 0 else f"compacted at {database.compact_revision}"
    yield "snapshot", manifest.id
    yield "cluster", f"{manifest.cluster} (etcd cluster {source.cluster_id or 'unknown'})"
    when = "" if is_ahead(snapshot.taken_at, now=now) else f"{moment(snapshot.taken_at)}, "
    yield "taken", f"{when}{ago(snapshot.taken_at, now=now)}, {manifest.reason}"
    if snapshot.clock_lead:
        yield (
            "clock",
            f"the manifest has an incorrect time ({moment(manifest.taken_at)}), so the store's timestamp is used",
        )
    yield "taken by", f"{manifest.taken_by} in {duration(timedelta(seconds=manifest.duration_seconds))}"
    if source.kind == "import":
        yield "from", f"imported from {source.original_name or 'a file'}"
    else:
        version = f", etcd {source.etcd_version}" if source.etcd_version else ""
        member = source.member_name or source.member_id or "unknown"
        yield "from", f"member {member} at {source.endpoint or 'unknown'}{version}"
    yield "verified", proven_word(snapshot)
    if snapshot.vouching.standing is not Standing.NOT_ASKED:
        yield "signature", _signature(snapshot)
    if pin is not None:
        yield "pinned", f"by {pin.by}, {ago(pin.at, now=now)}: {pin.reason or 'no reason given'}"
    yield "revision", f"{database.revision}, {compacted}"
    yield "keys", f"{count(database.live_keys, 'live key')}, {count(database.all_records, 'record')} in total"
    yield "size", size_words(manifest)
    yield "status hash", f"{database.status_hash:x}"
    yield "HashKV", str(database.hash_kv.hash) if database.hash_kv is not None else "not recorded"
    yield "file checksum", str(manifest.plain_digest)
    yield "stored checksum", str(manifest.stored_digest)
    yield "encoding", _envelope(manifest)
    if manifest.companions is not None:
        yield "companion files", _companions_words(manifest.companions)
    if database.alarms:
        yield "alarms", ", ".join(database.alarms)
    if manifest.labels:
        yield "labels", ", ".join(f"{key}={value}" for key, value in sorted(manifest.labels.items()))


def _signature(snapshot: Snapshot) -> Word:
    vouching = snapshot.vouching
    if vouching.is_enough:
        return (vouching.summary, "good")
    return (f"{vouching.summary}. Restoring this snapshot requires --trust-unsigned {snapshot.id}", "bad")


def _envelope(manifest: Manifest) -> str:
    if not manifest.stages:
        return "none (unencrypted and uncompressed)"
    told = []
    for stage in manifest.stages:
        recipients = stage.parameters.get("recipients")
        told.append(f"{stage.name} for {', '.join(recipients)}" if isinstance(recipients, tuple) else stage.name)
    return f"{', then '.join(told)}{'' if manifest.is_encrypted else ' (unencrypted)'}"


def _members(manifest: Manifest) -> Table:
    rows = (
        (
            f"{member.name or 'not started'}{' (learner)' if member.is_learner else ''}",
            member.id,
            " ".join(member.peer_urls),
            " ".join(member.client_urls),
        )
        for member in manifest.topology
    )
    return table(("MEMBER", "ID", "PEER URLS", "CLIENT URLS"), rows)


def _companions(companions: CompanionsFacts) -> Iterator[tuple[Cell, ...]]:
    for entry in companions.files:
        yield entry.name, size(entry.size_bytes), f"{entry.mode:04o}", ""
    for missing in companions.missing:
        yield missing.name, "", "", (f"missing: {missing.reason}", "doubtful")


def _companions_words(companions: CompanionsFacts) -> str:
    """Return how many there are, how large, and whether anyone can read them."""
    total = f"{count(len(companions.files), 'file')} ({size(sum(entry.size_bytes for entry in companions.files))})"
    missing = f", {len(companions.missing)} missing" if companions.missing else ""
    clear = "" if companions.is_encrypted else ", unencrypted"
    return f"{total}{missing}, {size(companions.stored_size_bytes)} stored{clear}"


def closed_page(run: Run, key_files: Sequence[KeyFileTrial]) -> Page:
    """Yield which key files of the API server do not open what it encrypted, and what to do."""
    from etcd_dr.domain.snapshots.companions import closed_secrets

    if (closed := closed_secrets(key_files)) is not None:
        yield f"warning: {closed.summary}"
        yield hint_block(run.paste.completed(closed.next_step))


def _damage(run: Run, manifest: Manifest) -> Page:
    """Yield whom the database's own member list is wrong about, whether a downgrade is open in it, and what to do."""
    from etcd_dr.domain.cluster import EtcdVersion
    from etcd_dr.domain.health.findings.member_files import describe_downgrade
    from etcd_dr.domain.health.membership import advise
    from etcd_dr.domain.nodes.platforms import platform_named

    source = manifest.source
    database = manifest.database
    owner = source.member_name or source.member_id or "this snapshot"
    version = EtcdVersion.parse(source.etcd_version or "")
    commands = platform_named(source.platform)
    for advice in advise(database.misrecorded_members, owner=owner, version=version, commands=commands):
        yield f"{'note' if advice.is_note else 'warning'}: {advice.summary}"
        yield hint_block(run.paste.completed(advice.next_step))
    if database.downgrade_to is not None:
        downgrade = describe_downgrade(database.downgrade_to, running=version, commands=commands)
        yield f"warning: {downgrade.summary}"
        yield hint_block(run.paste.completed(downgrade.next_step))


def size_words(manifest: Manifest) -> str:
    """Return how large the database is, and what is stored of it."""
    return f"{size(manifest.database.size_bytes)} ({size(manifest.stored_size_bytes)} stored)"


def proven_word(snapshot: Snapshot) -> Word:
    """Return how far a snapshot is proven, in one word."""
    if snapshot.data is not DataPresence.PRESENT:
        return _DATA_WORDS[snapshot.data], "bad"
    if snapshot.is_damaged:
        return "DAMAGED", "bad"
    if snapshot.level is None:
        return "no", "doubtful"
    return snapshot.level.value, "good" if snapshot.is_proven else "doubtful"


def proof_table(proofs: Iterable[Proof]) -> Table:
    """Return a table of proofs that were just made, from the lowest level to the highest."""
    ordered = sorted(proofs, key=lambda proof: proof.level.rank)
    rows = ((proof.level.value, result_word(proof.result), proof.detail) for proof in ordered)
    return table(("LEVEL", "RESULT", "DETAIL"), rows)


def result_word(result: ProofResult) -> Word:
    """Return the result of a proof, with its colour."""
    return result.value, STYLE_OF[result]
