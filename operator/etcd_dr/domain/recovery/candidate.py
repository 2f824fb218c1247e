"""One option of a recovery: what it does to each node, what it loses, how long it takes, and what stands against it.

- The recommended option is listed first, then the others, least destructive first. One that is not possible is listed
  too, last, with the reason: a person at 3 a.m. asks "why not simply ...?", and the answer belongs on the same page.
- An option that only needs a person's confirmation is possible. It names the flags of `recover plan` that confirm it,
  and why they are needed.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any

from pydantic import AwareDatetime, BaseModel, ConfigDict, Field

from etcd_dr.domain.digest import Digest
from etcd_dr.domain.recovery.losses import GivenUp, KeptRecord, Loss
from etcd_dr.domain.snapshots.selection import Selector
from etcd_dr.hints import ShellCommand, hint


class LogMoment(BaseModel):
    """The state behind a snapshot at one revision, which is built from the log of changes.

    The digest is over the changes in between, since segments grow together later: another machine that resumes the
    recovery builds the same file, or says that it cannot. An earlier etcd-dr refuses a step with a moment, and does not
    restore the snapshot alone instead.
    """

    model_config = ConfigDict(frozen=True, extra="forbid")

    revision: int = Field(description="the last revision that is included")
    at: AwareDatetime = Field(description="all writes up to this time are included")
    stretch: str = Field(description="the ID of the snapshot at which this part of the change log starts")
    changes: int = Field(ge=0, description="the number of changes after the snapshot; 0 if there were no writes")
    size_bytes: int = Field(ge=0, description="the size of these changes in etcd's database")
    digest: Digest = Field(description="the SHA-256 digest of the changes that are replayed on top of the snapshot")


class Way(StrEnum):
    """The kinds of options, least destructive first."""

    NOTHING = "nothing"
    """The cluster is healthy, so there is nothing to recover."""
    RESERVE = "reserve"
    """Reattach the retained volumes of deleted PVCs to their members."""
    START = "start"
    """Start the members that are down but still have their data."""
    REPAIR = "repair"
    """Fix the detected cause, such as a full database, an expired certificate, a full disk or an incorrect manifest."""
    REPLACE = "replace"
    """Replace failed members one at a time while the cluster has quorum."""
    REBUILD = "rebuild"
    """Build a new cluster from the data of the best surviving member."""
    RESTORE = "restore"
    """Build a new cluster from the newest verified snapshot."""


class NodeEffect(KeptRecord):
    """What an option does to one node, in one sentence."""

    node: str
    effect: str


@dataclass(frozen=True, slots=True)
class Terms:
    """What an option depends on. `needs` are flags that only a person can decide on, each with its reason in `because`.

    `hands` are full sentences that say what removes the obstacle, where a person can.
    """

    obstacle: str = ""
    needs: tuple[str, ...] = ()
    because: tuple[str, ...] = ()
    hands: tuple[str, ...] = ()

    @classmethod
    def flag(cls, flags: str, because: str) -> Terms:
        return cls(needs=(flags,), because=(because,))

    def __add__(self, other: Terms) -> Terms:
        """Return both; the first obstacle counts, with what removes it."""
        return Terms(
            self.obstacle or other.obstacle,
            tuple(dict.fromkeys((*self.needs, *other.needs))),
            tuple(dict.fromkeys((*self.because, *other.because))),
            self.hands if self.obstacle else other.hands,
        )

    def fields(self) -> dict[str, Any]:
        """Return them as fields of a candidate. Where there is an obstacle no flag helps, and none is named."""
        if self.obstacle:
            return {"obstacle": self.obstacle}
        return {"needs": self.needs, "because": self.because}


NO_TERMS = Terms()


class Candidate(BaseModel):
    """One option. `obstacle` says why it is not possible (see `problems`); empty: it is. `is_recommended` is true for at most one.

    `needs` are the flags that confirm it, such as `--lost cp2` or `--roll-back`, and `because` why they are needed; a
    plan is stored without both, since they were given by then.

    `expected_seconds` comes from measured rates, None where nothing was measured. `target` names what it works on: a
    member, or a snapshot id. `moment` is what a restore goes to from that snapshot on, by the log of changes, and
    `given_up` what came later; `named` are the flags by which a command means the same data at any time.
    `manual_steps` says what a person must do by themselves; no plan runs past that without them.
    """

    # The key of `manual_steps` is that of stored plans and of the JSON that people read.
    model_config = ConfigDict(frozen=True, extra="ignore", validate_by_name=True, serialize_by_alias=True)

    way: Way
    target: str = ""
    summary: str
    reasons: tuple[str, ...] = ()
    warnings: tuple[str, ...] = Field(default=(), exclude=True)
    """The entries of `reasons` to display as warnings. They are not stored, so earlier releases can read the plan."""
    obstacle: str = ""
    is_recommended: bool = False
    loss: Loss
    expected_seconds: float | None = None
    effects: tuple[NodeEffect, ...] = ()
    moment: LogMoment | None = Field(default=None, exclude_if=lambda found: found is None)
    given_up: GivenUp | None = Field(default=None, exclude_if=lambda found: found is None)
    manual_steps: tuple[str, ...] = Field(default=(), alias="needs_hands")
    needs: tuple[str, ...] = Field(default=(), exclude=True)
    because: tuple[str, ...] = Field(default=(), exclude=True)
    named: str = Field(default="", exclude=True)
    switches: tuple[str, ...] = Field(default=(), exclude=True)

    @property
    def is_possible(self) -> bool:
        """Whether it can be chosen, once the flags that it needs are given."""
        return not self.obstacle

    @property
    def is_ready(self) -> bool:
        """Whether it can be chosen as it is."""
        return not self.obstacle and not self.needs

    @property
    def keeps_data(self) -> bool:
        """Whether the cluster goes on with all that it has, and with all that its members hold."""
        return self.way not in (Way.REBUILD, Way.RESTORE) and self.loss.revisions == 0

    @property
    def command(self) -> str:
        """The command that makes its plan; empty where there is none."""
        if not self.is_possible or self.way is Way.NOTHING:
            return ""
        flags = " ".join(filter(None, dict.fromkeys((self.named, *self.switches, *self.needs))))
        is_told = self.is_recommended or self.named or "--method" in flags or "--roll-back" in flags
        way = "" if is_told else f" --method {self.way.value}"
        names_member = self.way in (Way.REPLACE, Way.REBUILD) and self.target and not self.is_recommended
        member = f" --member {self.target}" if names_member and "--member" not in flags else ""
        return f"etcd-dr recover plan{way}{member}{f' {flags}' if flags else ''}"


@dataclass(frozen=True, slots=True)
class PlanOptions:
    """What a person asks for beyond what would be recommended.

    `way` and `member` choose among what is possible; they never make something possible. `selector` names another
    snapshot than the newest proven one. `foreign_snapshot`: it may come from another etcd cluster. `roll_back`:
    restore although the quorum is held, or would return with less, and give up what was written since. `other_minor`:
    the snapshot may come from another minor of etcd than the nodes have. `no_bump`: keep the snapshot's revisions.
    `put_back`: files of the snapshot that take the place of the nodes' own; `all` for what differs. `trust_unsigned`:
    ids of snapshots that may be used although no trusted signer vouches for them. `volumes`: the PersistentVolumes to
    reserve, and no others.
    """

    way: Way | None = None
    member: str = ""
    selector: Selector | None = None
    foreign_snapshot: bool = False
    roll_back: bool = False
    other_minor: bool = False
    no_bump: bool = False
    put_back: tuple[str, ...] = ()
    trust_unsigned: tuple[str, ...] = ()
    volumes: tuple[str, ...] = ()

    @property
    def switches(self) -> tuple[str, ...]:
        """Those that were said, as they are typed."""
        names = "foreign_snapshot", "other_minor", "roll_back", "no_bump"
        return tuple(f"--{name.replace('_', '-')}" for name in names if getattr(self, name))


DEFAULT_OPTIONS = PlanOptions()


@dataclass(frozen=True, slots=True)
class LostFiles:
    """Files beside the database that nodes have lost: absolute paths by node.

    A plan puts back certificates, keys and settings before etcd is started. Left to people are static pod manifests,
    since the kubelet starts what it finds, also an API server that must not run yet; and everything where the
    snapshot's companions cannot be read with the keys at hand (`can_be_opened`), since a plan must not stop half-way
    for it. `replaced`: files that are there, and whose place companions of `snapshot_id` take, by node and path, as a
    person asked.
    """

    by_node: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    can_be_opened: bool = False
    replaced: Mapping[str, Mapping[str, str]] = field(default_factory=dict)
    snapshot_id: str = ""

    def put_back_on(self, node: str) -> tuple[str, ...]:
        """Return what a plan puts back on this node."""
        if not self.can_be_opened:
            return ()
        return tuple(path for path in self.by_node.get(node, ()) if "/manifests/" not in path)

    def left_to_people(self, planned_nodes: frozenset[str]) -> tuple[str, ...]:
        """Return a sentence for each node with files that the plan does not put back."""
        sentences = []
        for node, paths in sorted(self.by_node.items()):
            planned = self.put_back_on(node) if node in planned_nodes else ()
            rest = [path for path in paths if path not in planned]
            if rest:
                sentences.append(
                    hint(
                        f"These companion files are missing on {node}: {', '.join(rest)}.",
                        "Download them from the snapshot, then copy them to the node:",
                        ShellCommand(
                            f"etcd-dr snapshot fetch {self.snapshot_id or 'latest-verified'} --companions DIRECTORY"
                        ),
                    )
                )
        return tuple(sentences)


NOTHING_LOST = LostFiles()
