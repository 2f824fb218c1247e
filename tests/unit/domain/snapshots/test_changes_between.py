"""What the newest snapshot lacks and older ones have: told once it matters, and silent in ordinary life."""

from __future__ import annotations

import re
from datetime import timedelta
from typing import Any

from etcd_dr.domain.digest import Digest
from etcd_dr.domain.snapshots.manifest import (
    CompanionEntry,
    CompanionsFacts,
    MissingCompanion,
    StageFacts,
    TopologyMember,
)
from etcd_dr.domain.snapshots.regressions import find_regressions
from etcd_dr.domain.snapshots.snapshot import Snapshot
from fakes.catalog import snapshot
from fakes.clock import MORNING
from rows import rows

DIGEST = Digest.of_sha256(b"0" * 32)
AGE = (StageFacts(name="age", parameters={"recipients": ("age1alice",)}),)
PKI = ("cp1/etc/kubernetes/pki/ca.key", "cp1/etc/kubernetes/pki/sa.key")


def files(*names: str, missing: tuple[str, ...] = ()) -> dict[str, Any]:
    sizes = {"plain_digest": DIGEST, "plain_size_bytes": 1, "stored_digest": DIGEST, "stored_size_bytes": 1}
    kept = tuple(CompanionEntry(name=name, size_bytes=1) for name in names)
    unread = tuple(MissingCompanion(name=name, reason="not there") for name in missing)
    return {"companions": CompanionsFacts(**sizes, stages=(), files=kept, missing=unread)}


def voters(*counts: int) -> list[dict[str, Any]]:
    members = [TopologyMember(id=f"{n}", name=f"m{n}", peer_urls=(), client_urls=()) for n in range(max(counts))]
    return [{"topology": tuple(members[:count])} for count in counts]


def taken(number: int, *, companions: object = None, topology: tuple[object, ...] = (), **more: Any) -> Snapshot:
    """Return one of snapshots that are two hours apart. `more` are words of `snapshot`, or facts of its database."""
    words = {name: more.pop(name) for name in ("stages", "cluster_id") if name in more}
    one = snapshot(more.pop("at", MORNING + timedelta(hours=2 * number)), **words)
    facts = {"companions": companions, "topology": topology, "database": one.manifest.database.replace(**more)}
    return one.with_records(manifest=one.manifest.replace(**facts))


ALL, ONE, LOGIN, ENCRYPTED = files(*PKI), files(PKI[0]), {"auth_enabled": True}, {"stages": AGE}
GROWING = [{"live_keys": 2000}, {"live_keys": 3000}]
LONG_AGO = [{**ALL, **voters(3)[0], "at": "2026-06-01"}, {**voters(1)[0], "at": "2026-08-01"}]
# Snapshots, the oldest first; the code that is told, and a pattern for its severity, summary and next step, in which
# {0} is the id of the oldest.
CHANGES = {
    "a key is no longer kept": ([ALL, ALL, ONE], "companions.fewer", f"^warning .*{PKI[1]}.*\n.*\n.* pin {{1}}"),
    "the key of another node": ([files(f"{node}/etc/kubernetes/pki/sa.key") for node in ("cp1", "cp4")], "", ""),
    "a renewed certificate": ([files(f"cp1/kubelet-client-2026-08-{day}.pem") for day in ("01", "20")], "", ""),
    "more files than before": ([ONE, ALL], "", ""),
    "what could not be read is a reason of its own": ([ALL, files(PKI[0], missing=PKI[1:])], "", ""),
    "one member is left": (voters(3, 1, 1), "members.fewer", ""),
    "two members are left": (voters(3, 2, 2), "members.fewer", ""),
    "scaled down": (voters(5, 3, 3), "", ""),
    "a member is being replaced": (voters(3, 3, 2), "", ""),
    "always one member": (voters(1, 1, 1), "", ""),
    "members are not known": (voters(3, 0, 0), "", ""),
    "set up again": ([*GROWING, {"live_keys": 40, "cluster_id": "aa"}], "cluster.began_anew", "\n.*{1}"),
    "recovered": ([*GROWING, {"live_keys": 2900, "cluster_id": "aa"}], "", ""),
    "the login was switched off": ([LOGIN, {}], "auth.switched_off", ""),
    "the login was switched on": ([{}, LOGIN], "", ""),
    "encryption was switched on": ([{}, ENCRYPTED], "", ""),
    "one in clear among encrypted ones": ([{}, ENCRYPTED, {}, ENCRYPTED], "encryption.off", "^.*{2}"),
    "an alarm is still raised after a restore": ([{"alarms": ("NOSPACE:1",)}], "snapshot.alarm", "^info"),
    "an alarm for corruption": ([{"alarms": ("CORRUPT:1",)}], "snapshot.alarm", "^warning"),
    "an alarm that is over": ([{"alarms": ("NOSPACE:1",)}, {}], "", ""),
    "nobody can acknowledge it, so it ends by itself": ([*LONG_AGO, *voters(1)], "", ""),
}


@rows("facts, code, said", CHANGES)
def test_change_between_snapshots_is_told(facts: list[dict[str, Any]], code: str, said: str) -> None:
    snapshots = tuple(taken(number, **each) for number, each in enumerate(facts))

    told = list(find_regressions(snapshots))

    assert [each.code for each in told] == code.split()
    for each in told:
        text = f"{each.severity.value} {each.summary}\n{each.next_step}"
        assert re.search(said.format(*(one.id for one in snapshots)), text), text
