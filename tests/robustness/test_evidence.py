"""The exemption for lost writes must cover only the writes that no tool can know about."""

from __future__ import annotations

from random import Random

import pytest

from robustness.evidence import Copy, Evidence
from robustness.ledger import Ledger, history


@pytest.mark.parametrize(
    ("members", "snapshots", "is_unknowable"),
    [
        pytest.param(["old", "old", "old"], ["old"], True, id="all disks are rolled back"),
        pytest.param(["old", "old"], ["old"], True, id="a majority is old and the last disk is wiped"),
        pytest.param(["other", "other", "other"], [], True, id="bootstrapped again without a snapshot"),
        pytest.param(["old", "old", "newest"], [], False, id="one disk has the write"),
        pytest.param(["old", "old", "old"], ["newest"], False, id="a snapshot has the write"),
        pytest.param(["old"], ["old"], False, id="a majority is wiped"),
        pytest.param([], [], False, id="everything is lost"),
        pytest.param(["other", "other", "other"], ["old"], False, id="a snapshot shows the earlier history"),
    ],
)
def test_exempts_only_a_concealed_write(members: list[str], snapshots: list[str], is_unknowable: bool) -> None:
    ledger = Ledger()
    heads = {name: ledger.create_write(None, Random(1), is_foreign=False) for name in ("old", "other")}
    heads["newest"] = ledger.create_write(heads["old"], Random(1), is_foreign=False)
    copies = [Copy("member", name, heads[name], 2, is_usable=True) for name in members]
    copies += [Copy("snapshot", name, heads[name], 2, is_usable=True) for name in snapshots]
    traces = {write: copy.name for copy in copies for write in history(copy.head)}

    evidence = Evidence(copies, traces, quorum=2)

    assert evidence.is_unknowable(heads["newest"]) is is_unknowable
