"""What is said of logins before a recovery: certain things as certain, and nothing where nobody is asked for one."""

from __future__ import annotations

from datetime import UTC, datetime

import pytest

from etcd_dr.domain.auth_users import KnownUsers, LoginResult, StoredUser, summarize_users
from etcd_dr.domain.nodes.environment import LoginIdentity, compare_login
from etcd_dr.domain.records import canonical_json

THEN = datetime(2026, 8, 20, 3, tzinfo=UTC)
USERS = KnownUsers(names=("bob", "root"), count=2)
ROOT = LoginIdentity(user="root")


def tried(result: LoginResult) -> KnownUsers:
    return USERS.replace(login="root", result=result)


@pytest.mark.parametrize(
    ("users", "login", "code", "hinders"),
    [
        (None, ROOT, "login.of_then", False),
        (USERS, ROOT, "login.of_then", False),
        (tried(LoginResult.FITS), ROOT, "login.of_then", False),
        (tried(LoginResult.CHANGED), ROOT, "login.changed", False),
        (tried(LoginResult.CHANGED), LoginIdentity(user="bob"), "login.of_then", False),
        (USERS, LoginIdentity(user="alice"), "login.unknown", True),
        (KnownUsers(names=("bob",), count=30), LoginIdentity(user="alice"), "login.of_then", False),
        (tried(LoginResult.NO_PASSWORD), ROOT, "login.unknown", True),
        (None, LoginIdentity(), "login.unknown", True),
    ],
)
def test_snapshot_with_users(users: KnownUsers | None, login: LoginIdentity, code: str, *, hinders: bool) -> None:
    """A plan does not fetch the snapshot: it says what was found when somebody looked, and when its users are of."""
    [found] = compare_login(taken_at=THEN, is_auth_enabled=True, users=users, login=login)

    assert (found.code, found.hinders) == (code, hinders)
    assert "2026-08-20" in found.summary
    assert found.before if hinders else found.after


def test_nothing_is_said_where_no_password_is_asked_for() -> None:
    """Nearly every etcd of Kubernetes has no users at all; others know theirs by certificate."""
    by_certificate = LoginIdentity(has_certificate=True)

    assert not [*compare_login(taken_at=THEN, is_auth_enabled=False, users=None, login=by_certificate)]
    assert not [*compare_login(taken_at=THEN, is_auth_enabled=True, users=USERS, login=by_certificate)]


def test_nothing_is_said_of_the_only_user_whose_password_was_just_tried() -> None:
    """Else a drill that has opened the door would end with a warning of it."""
    only_root = KnownUsers(names=("root",), count=1, login="root", result=LoginResult.FITS)

    assert not [*compare_login(taken_at=THEN, is_auth_enabled=True, users=only_root, login=ROOT)]


def test_snapshot_from_before_authentication_leaves_the_cluster_open() -> None:
    """Everybody may read and write then, which nobody would notice."""
    [found] = compare_login(taken_at=THEN, is_auth_enabled=False, users=None, login=ROOT)

    assert found.code == "login.off"
    assert "etcdctl auth enable" in found.after


def test_no_more_than_some_names_are_kept_and_no_hash() -> None:
    """etcd may have thousands of users, and a manifest is read by whoever may read the bucket."""
    users = [StoredUser(f"user-{number:04d}", b"$2a$10$" + b"x" * 53, 0) for number in range(3000)]

    kept = summarize_users(users)

    assert (len(kept.names), kept.count) == (20, 3000)
    assert "$2a$" not in canonical_json(kept).decode()
