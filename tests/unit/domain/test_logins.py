"""Warnings about etcd logins that may stop working after a restore."""

from __future__ import annotations

from datetime import UTC, datetime

import pytest

from etcd_dr.domain.auth_users import KnownUsers, LoginResult, StoredUser, summarize_users
from etcd_dr.domain.nodes.environment import LoginIdentity, compare_login
from etcd_dr.domain.records import canonical_json

TAKEN_AT = datetime(2026, 8, 20, 3, tzinfo=UTC)
USERS = KnownUsers(names=("bob", "root"), count=2)
ROOT = LoginIdentity(user="root")


def with_root_login(result: LoginResult) -> KnownUsers:
    return USERS.replace(login="root", result=result)


@pytest.mark.parametrize(
    ("users", "login", "code", "hinders"),
    [
        (None, ROOT, "login.of_then", False),
        (USERS, ROOT, "login.of_then", False),
        (USERS, LoginIdentity(has_certificate=True), "login.of_then", False),
        (with_root_login(LoginResult.FITS), ROOT, "login.of_then", False),
        (with_root_login(LoginResult.CHANGED), ROOT, "login.changed", False),
        (with_root_login(LoginResult.CHANGED), LoginIdentity(user="bob"), "login.of_then", False),
        (USERS, LoginIdentity(user="alice"), "login.unknown", True),
        (KnownUsers(names=("bob",), count=30), LoginIdentity(user="alice"), "login.of_then", False),
        (with_root_login(LoginResult.NO_PASSWORD), ROOT, "login.unknown", True),
        (None, LoginIdentity(), "login.unknown", True),
    ],
)
def test_compares_the_configured_login_with_the_users_in_the_snapshot(
    users: KnownUsers | None, login: LoginIdentity, code: str, *, hinders: bool
) -> None:
    """Planning does not fetch the snapshot, so it reports the recorded result and the date of the user list."""
    [difference] = compare_login(taken_at=TAKEN_AT, is_auth_enabled=True, users=users, login=login)

    assert difference.code == code
    assert difference.hinders is hinders
    assert "2026-08-20" in difference.summary
    assert bool(difference.before) is hinders


def test_no_warning_for_certificate_authentication() -> None:
    """Almost all Kubernetes clusters have no etcd users, or identify them by certificate."""
    by_certificate = LoginIdentity(has_certificate=True)
    no_passwords = KnownUsers(names=(), count=0)

    assert not [*compare_login(taken_at=TAKEN_AT, is_auth_enabled=False, users=None, login=by_certificate)]
    assert not [*compare_login(taken_at=TAKEN_AT, is_auth_enabled=True, users=no_passwords, login=by_certificate)]


def test_no_warning_if_the_password_of_the_only_user_was_verified() -> None:
    """Otherwise a drill would warn about a login that it has just used successfully."""
    only_root = KnownUsers(names=("root",), count=1, login="root", result=LoginResult.FITS)

    assert not [*compare_login(taken_at=TAKEN_AT, is_auth_enabled=True, users=only_root, login=ROOT)]


def test_warns_if_the_restore_would_disable_authentication() -> None:
    """Any client could then read and write, and no error would reveal that."""
    [difference] = compare_login(taken_at=TAKEN_AT, is_auth_enabled=False, users=None, login=ROOT)

    assert difference.code == "login.off"
    assert "etcdctl auth enable" in difference.after


@pytest.mark.parametrize(("has_auth_now", "codes"), [(True, ["login.off"]), (False, [])])
def test_certificate_login_is_warned_only_if_authentication_was_enabled_later(has_auth_now, codes) -> None:
    login = LoginIdentity(user="", has_certificate=True)

    differences = compare_login(
        taken_at=TAKEN_AT, is_auth_enabled=False, users=None, login=login, has_auth_now=has_auth_now
    )

    assert [difference.code for difference in differences] == codes


def test_summary_limits_the_user_names_and_omits_password_hashes() -> None:
    """etcd may have thousands of users, and anyone with read access to the bucket can read a manifest."""
    users = [StoredUser(f"user-{number:04d}", b"$2a$10$" + b"x" * 53, 0) for number in range(3000)]

    summary = summarize_users(users)

    assert (len(summary.names), summary.count) == (20, 3000)
    assert "$2a$" not in canonical_json(summary).decode()
