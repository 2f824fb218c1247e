"""Checks whether a server token can decrypt the certificates in a k3s or RKE2 backup."""

from __future__ import annotations

import hashlib

import pytest

from etcd_dr.domain.external_backups.ledger import ServerToken

HASH = "0f" * 32
PASSWORD = "s3cret:with::colons"


def name_for(password: str) -> str:
    return hashlib.sha256(password.encode()).hexdigest()[:12]


@pytest.mark.parametrize(
    ("text", "backup_password"),
    [
        pytest.param(f"K10{HASH}::server:{PASSWORD}\n", PASSWORD, id="full token"),
        pytest.param(PASSWORD, PASSWORD, id="password only"),
        pytest.param(f"{PASSWORD}\r\n", PASSWORD, id="Windows line ending"),
        pytest.param(
            f"K10{HASH}::server:{PASSWORD}", f"K10{HASH}::server:{PASSWORD}", id="old release that used the full token"
        ),
        pytest.param("any", "", id="old release without a token"),
        pytest.param(f"K10{HASH}::node:{PASSWORD}", PASSWORD, id="default agent token with the server password"),
    ],
)
def test_accepts_the_same_tokens_as_k3s(text: str, backup_password: str) -> None:
    token = ServerToken.check((name_for("rotated"), name_for(backup_password)), text)

    assert token.fits is True
    assert token.is_for_agents is False


@pytest.mark.parametrize(
    ("text", "is_for_agents"),
    [
        pytest.param(f"K10{HASH}::server:other", False, id="wrong password"),
        pytest.param("colons", False, id="part of the password"),
        pytest.param(f"K10{HASH}::node:other", True, id="agent token"),
        pytest.param("abcdef.0123456789abcdef", True, id="short bootstrap token"),
        pytest.param(f"K10{HASH}::abcdef.0123456789abcdef", True, id="full bootstrap token"),
    ],
)
def test_rejects_other_tokens_and_identifies_agent_tokens(text: str, is_for_agents: bool) -> None:
    token = ServerToken.check((name_for("rotated"), name_for(PASSWORD)), text)

    assert token.fits is False
    assert token.is_for_agents is is_for_agents


def test_records_only_the_required_token_names_if_no_token_is_given() -> None:
    assert ServerToken.check((name_for(PASSWORD),), None) == ServerToken(names=(name_for(PASSWORD),))
