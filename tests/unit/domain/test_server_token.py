"""Which text opens the certificates in a backup of k3s or RKE2."""

from __future__ import annotations

import hashlib

import pytest

from etcd_dr.domain.external_backups.ledger import ServerToken

HASH = "0f" * 32
PASSWORD = "s3cret:with::colons"


def name_for(password: str) -> str:
    return hashlib.sha256(password.encode()).hexdigest()[:12]


@pytest.mark.parametrize(
    ("said", "needed", "expected"),
    [
        (f"K10{HASH}::server:{PASSWORD}\n", PASSWORD, (True, False)),
        (PASSWORD, PASSWORD, (True, False)),
        (f"{PASSWORD}\r\n", PASSWORD, (True, False)),
        (f"K10{HASH}::server:other", PASSWORD, (False, False)),
        ("colons", PASSWORD, (False, False)),
        (f"K10{HASH}::server:{PASSWORD}", f"K10{HASH}::server:{PASSWORD}", (True, False)),  # by an old release
        ("any", "", (True, False)),  # likewise, by one that had none
        (f"K10{HASH}::node:other", PASSWORD, (False, True)),
        (f"K10{HASH}::node:{PASSWORD}", PASSWORD, (True, False)),  # agents have the same, unless they were given one
        ("abcdef.0123456789abcdef", PASSWORD, (False, True)),
        (f"K10{HASH}::abcdef.0123456789abcdef", PASSWORD, (False, True)),
    ],
)
def test_token_is_told_from_others_as_k3s_reads_it(said: str, needed: str, expected: tuple[bool, bool]) -> None:
    """Whole or the password alone, with the line's end that its file has; one for agents is named as that."""
    token = ServerToken.check((name_for("rotated"), name_for(needed)), said)

    assert (token.fits, token.is_for_agents) == expected


def test_without_a_token_nothing_is_said_of_it() -> None:
    """What is needed is known all the same."""
    assert ServerToken.check((name_for(PASSWORD),), None) == ServerToken(names=(name_for(PASSWORD),))
