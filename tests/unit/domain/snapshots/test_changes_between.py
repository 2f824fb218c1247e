"""What the newest snapshot lacks and older ones have: told once it matters, and silent in ordinary life."""

from __future__ import annotations

import re
from datetime import timedelta
from typing import Any

import pytest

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
CHANGES = [
    pytest.param(
        [ALL, ALL, ONE], "companions.fewer", f"^warning .*{PKI[1]}.*\n.*\n.* pin {{1}}", id="a key is no longer kept"
    ),
    pytest.param(
        [files(f"{node}/etc/kubernetes/pki/sa.key") for node in ("cp1", "cp4")], "", "", id="the key of another node"
    ),
    pytest.param(
        [files(f"cp1/kubelet-client-2026-08-{day}.pem") for day in ("01", "20")], "", "", id="a renewed certificate"
    ),
    pytest.param([ONE, ALL], "", "", id="more files than before"),
    pytest.param([ALL, files(PKI[0], missing=PKI[1:])], "", "", id="what could not be read is a reason of its own"),
    pytest.param(voters(3, 1, 1), "members.fewer", "", id="one member is left"),
    pytest.param(voters(3, 2, 2), "members.fewer", "", id="two members are left"),
    pytest.param(voters(5, 3, 3), "", "", id="scaled down"),
    pytest.param(voters(3, 3, 2), "", "", id="a member is being replaced"),
    pytest.param(voters(1, 1, 1), "", "", id="always one member"),
    pytest.param(voters(3, 0, 0), "", "", id="members are not known"),
    pytest.param([*GROWING, {"live_keys": 40, "cluster_id": "aa"}], "cluster.began_anew", "\n.*{1}", id="set up again"),
    pytest.param([*GROWING, {"live_keys": 2900, "cluster_id": "aa"}], "", "", id="recovered"),
    pytest.param([LOGIN, {}], "auth.switched_off", "", id="the login was switched off"),
    pytest.param([{}, LOGIN], "", "", id="the login was switched on"),
    pytest.param([{}, ENCRYPTED], "", "", id="encryption was switched on"),
    pytest.param([{}, ENCRYPTED, {}, ENCRYPTED], "encryption.off", "^.*{2}", id="one in clear among encrypted ones"),
    pytest.param(
        [{"alarms": ("NOSPACE:1",)}], "snapshot.alarm", "^info", id="an alarm is still raised after a restore"
    ),
    pytest.param([{"alarms": ("CORRUPT:1",)}], "snapshot.alarm", "^warning", id="an alarm for corruption"),
    pytest.param([{"alarms": ("NOSPACE:1",)}, {}], "", "", id="an alarm that is over"),
    pytest.param([*LONG_AGO, *voters(1)], "", "", id="nobody can acknowledge it, so it ends by itself"),
]


@pytest.mark.parametrize(("facts", "code", "said"), CHANGES)
def test_change_between_snapshots_is_told(facts: list[dict[str, Any]], code: str, said: str) -> None:
    snapshots = tuple(taken(number, **each) for number, each in enumerate(facts))

    told = list(find_regressions(snapshots))

    assert [each.code for each in told] == code.split()
    for each in told:
        text = f"{each.severity.value} {each.summary}\n{each.next_step}"
        assert re.search(said.format(*(one.id for one in snapshots)), text), text
