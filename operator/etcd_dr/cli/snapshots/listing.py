"""The `etcd-dr snapshot list` command.

The command must stay fast for thousands of snapshots, so it reads only their summaries and streams its JSON output. The
point-in-time recovery window and the recording status are derived from object names alone.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass, replace
from datetime import datetime
from itertools import islice, pairwise

from etcd_dr.cli.cluster_access import Place, open_place_to_read
from etcd_dr.cli.output import Cell, Output, Page, Table, draw, hint_block, long_document_text, table
from etcd_dr.cli.run import Run
from etcd_dr.cli.snapshots.formatting import proven_word, signer_word
from etcd_dr.cli.snapshots.hidden import hidden_document, hidden_page
from etcd_dr.cli.snapshots.selection import find_log
from etcd_dr.commands import SnapshotList
from etcd_dr.documents.changes import ChangeLogCoverageDocument, CoveredRangeDocument
from etcd_dr.documents.snapshot_list import ListedSnapshotDocument, NearbyClusterDocument, SnapshotListDocument
from etcd_dr.documents.snapshots import (
    HiddenCheckFailureDocument,
    HiddenSnapshotDocument,
    NeededKeyDocument,
    SnapshotDocument,
    UncommittedEntryDocument,
    UnreadableEntryDocument,
    VanishedSnapshotDocument,
)
from etcd_dr.domain.changes.change_log import ChangeLog
from etcd_dr.domain.clock_skew import table_age
from etcd_dr.domain.layout import FORMAT_VERSION
from etcd_dr.domain.snapshots.catalogue import Catalogue
from etcd_dr.domain.snapshots.keys import KeysAtHand, NeededKey, needed_keys
from etcd_dr.domain.snapshots.selection import nobody_vouches
from etcd_dr.domain.snapshots.signature_findings import judge_signatures
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.text import count, long_duration, moment, size
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.workflows.clusters import find_elsewhere
from etcd_dr.workflows.snapshots.catalogue import read_catalogue

_MOST_GAPS = 5
_MOST_ELSEWHERE = 10


def _coverage_document(
    log: ChangeLog | None, catalogue: Catalogue, *, now: datetime
) -> ChangeLogCoverageDocument | None:
    if log is None or not log.spans:
        return None
    return ChangeLogCoverageDocument(
        is_recorded=log.is_followed(now=now),
        covered=tuple(map(CoveredRangeDocument.of, reversed(log.covered(catalogue.snapshots)))),
    )


def draw_covered(invocation: Run, log: ChangeLog | None, catalogue: Catalogue, *, now: datetime) -> Page:
    """Yield the point-in-time recovery window and its gaps."""
    if log is None or not log.spans:
        return
    covered = log.covered(catalogue.snapshots)[::-1]
    if not covered:
        yield "point-in-time recovery is not available: none of these snapshots is a base snapshot for the change log"
        return
    window = replace(covered[0], since=covered[-1].since)
    yield f"the change log covers {window.words(now=now)}"
    for later, earlier in islice(pairwise(covered), _MOST_GAPS):
        length = long_duration(later.since - earlier.until)
        yield f"  gap from {moment(earlier.until)} to {moment(later.since)} ({length})"
    if len(covered) - 1 > _MOST_GAPS:
        yield f"  {count(len(covered) - 1 - _MOST_GAPS, 'older gap')} not shown (use -o json)"
    if not log.is_followed(now=now):
        yield hint_block(
            invocation.paste.completed(
                hint("recording has stopped. To find the cause, run:", ShellCommand("etcd-dr health"))
            ),
            label="  ",
        )


@dataclass(frozen=True, slots=True)
class _NearbyCluster:
    name: str
    url: str
    shell_url: str
    """The URL, quoted for use as the value of `--store` in a shell."""


def list_snapshots(invocation: Run, options: SnapshotList) -> None:
    with open_place_to_read(invocation) as access:
        catalogue = read_catalogue(access.archive, newest=options.limit)
        url = access.store.url(access.layout.root)
        log = find_log(invocation, access)
        nearby = () if catalogue.everything else tuple(_elsewhere(invocation, access))
        keys = find_needed_keys(access, catalogue.snapshots)
        with_signers = access.store.signatures.are_asked_for
    now = access.context.clock.now()
    listed = catalogue.everything[-options.limit :] if options.limit else catalogue.everything

    def page() -> Page:
        if listed:
            yield _snapshot_table(listed, catalogue, with_signers=with_signers, now=now)
        elif not catalogue.hidden:
            yield f"no snapshots found for cluster {catalogue.cluster} in {access.shell_url(access.layout.root)}"
            if access.target.watch is not None:
                advice = hint("To check the external backups, run:", ShellCommand("etcd-dr watch"))
                yield hint_block(invocation.paste.completed(advice), label="")

        yield from hidden_page(invocation, catalogue)
        yield from _explain_cautions(listed, catalogue)
        yield from draw_covered(invocation, log, catalogue, now=now)
        for cluster in nearby[:_MOST_ELSEWHERE]:
            command = f"etcd-dr snapshot list --store {cluster.shell_url} --cluster {cluster.name}"
            advice = hint(f"Found snapshots of cluster {cluster.name}. To list them, run:", ShellCommand(command))
            yield hint_block(invocation.paste.completed(advice), label="")
        for key in keys:
            yield hint_block(invocation.paste.completed(hint(f"{key.summary}.", key.next_step)), label="")
        if catalogue.unsigned or catalogue.vanished:
            yield from _draw_signatures(invocation, catalogue)
        yield from _draw_incomplete(catalogue, now=now)

    if invocation.output is Output.TABLE:
        draw(invocation.screen, page())
        return

    failure = catalogue.hidden_check_failure
    document = SnapshotListDocument(
        cluster=catalogue.cluster,
        store=url,
        snapshots=(),  # The snapshots are streamed below to limit memory use.
        unsigned=tuple(map(SnapshotDocument.of, reversed(catalogue.unsigned))),
        vanished=tuple(map(VanishedSnapshotDocument.of, reversed(catalogue.vanished))),
        hidden=tuple(map(HiddenSnapshotDocument.of, reversed(catalogue.hidden))),
        hidden_check_failure=HiddenCheckFailureDocument.of(failure) if failure is not None else None,
        unreadable=tuple(map(UnreadableEntryDocument.of, catalogue.unreadable)),
        uncommitted=tuple(map(UncommittedEntryDocument.of, catalogue.uncommitted)),
        hidden_warning=hidden_document(invocation, catalogue),
        elsewhere=tuple(NearbyClusterDocument(cluster=cluster.name, store=cluster.url) for cluster in nearby),
        needed_keys=tuple(map(NeededKeyDocument.of, keys)),
        changes=_coverage_document(log, catalogue, now=now),
    )
    snapshots = (
        ListedSnapshotDocument.with_caution(snapshot, catalogue.cautions.get(snapshot.summary.id)).to_dict()
        for snapshot in reversed(catalogue.snapshots)
    )
    for chunk in long_document_text(invocation.output, document, "snapshots", snapshots):
        invocation.screen.write(chunk)


def _snapshot_table(snapshots: Sequence[Snapshot], catalogue: Catalogue, *, with_signers: bool, now: datetime) -> Table:
    rows = (
        (
            snapshot.summary.id,
            table_age(snapshot.taken_at, now=now),
            str(snapshot.summary.revision),
            size(snapshot.summary.database_bytes),
            proven_word(snapshot),
            *([signer_word(snapshot)] if with_signers else []),
            _marks(snapshot, catalogue),
        )
        for snapshot in reversed(snapshots)
    )
    headings = ("ID", "AGE", "REVISION", "DATABASE", "VERIFIED", *(["SIGNED BY"] if with_signers else []), "")
    return table(headings, rows, right=headings[1:4])


def _draw_incomplete(catalogue: Catalogue, *, now: datetime) -> Page:
    for entry in catalogue.unreadable:
        yield f"unreadable: {entry.name}: {entry.reason}"
    for upload in catalogue.uncommitted:
        objects = f"{count(upload.object_count, 'object')}, {size(upload.size_bytes)}"
        age = table_age(upload.newest_object_at, now=now)
        yield f"incomplete upload: {upload.name}: {objects}, {age} old"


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


def _draw_signatures(invocation: Run, catalogue: Catalogue) -> Page:
    """Yield the catalog's signature problems and the hints to fix them."""
    problems = [(problem.summary, problem.next_step) for problem in judge_signatures(catalogue)]
    if catalogue.unsigned and not catalogue.snapshots:
        problems.append(nobody_vouches(catalogue))
    for summary, next_step in problems:
        yield summary
        yield hint_block(invocation.paste.completed(next_step), label="  next: ")


def find_needed_keys(access: Place, snapshots: Sequence[Snapshot]) -> tuple[NeededKey, ...]:
    """Return the additional keys that are needed to decrypt the snapshots."""
    if not any(snapshot.locks for snapshot in snapshots):
        return ()
    if not (access.has_settings and access.target.may_name_keys):
        return needed_keys(snapshots, KeysAtHand(frozenset(), (), frozenset()))
    # pyrage is needed only if there are keys to read.
    from etcd_dr.adapters.identity_files import known_keys

    return needed_keys(snapshots, known_keys(access.target.encryption))


def _elsewhere(invocation: Run, access: Place) -> Iterator[_NearbyCluster]:
    """Yield the clusters that have snapshots under nearby prefixes, in case the user specified the wrong location."""
    # Imported here, so that listing a directory that has snapshots does not load the configuration models.
    from etcd_dr.config.layers import STORE_VARIABLE
    from etcd_dr.config.stores import DirectorySection, is_directory
    from etcd_dr.wiring import open_store

    section = access.target.need_store()
    location = invocation.options.store or invocation.environment.get(STORE_VARIABLE, "")
    query = location[location.index("?") :] if section.directory is None and "?" in location else ""
    for layout in find_elsewhere(access.store, prefix=section.prefix, cluster=access.cluster):
        url = f"{access.store.url(layout.root)}{query}"
        yield _NearbyCluster(layout.cluster, url, access.shell_url(layout.root))
    parent = section.directory.path.parent if section.directory is not None else None
    if parent is not None and is_directory(parent / FORMAT_VERSION):
        parent_section = section.model_copy(update={"directory": DirectorySection(path=parent), "prefix": ""})
        with closing(open_store(parent_section, access.context, access.target.trust)) as store:
            for layout in find_elsewhere(store, prefix="", cluster="", levels=0):
                url = store.url(layout.root)
                yield _NearbyCluster(layout.cluster, url, shlex.quote(url))
