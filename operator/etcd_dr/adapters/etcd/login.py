"""Comparison of the configured etcd credentials with the password hashes in a database."""

from __future__ import annotations

import re
from contextlib import suppress

import bcrypt

from etcd_dr.adapters.connections import read_configured_password
from etcd_dr.adapters.member_routing import resolve_etcd_settings
from etcd_dr.config.connections import EtcdSection
from etcd_dr.domain.nodes.environment import LoginIdentity
from etcd_dr.errors import ConfigError, MemberNotAsked

_BCRYPT_COST = 10  # Go's bcrypt.DefaultCost, the default of etcd's --bcrypt-cost
_MAX_BCRYPT_COST = 16  # 15 s on a slow machine
_MAX_PASSWORD_BYTES = 72
_BCRYPT_HASH = re.compile(rb"\$2[abxy]?\$(\d\d)\$[./A-Za-z0-9]{53}")


class ConfiguredLogin:
    """Hashes and checks the configured etcd password with bcrypt, as etcd does (auth/store.go).

    Passwords are truncated to 72 bytes, because Go's bcrypt ignores any further bytes, whereas Python's bcrypt rejects
    longer passwords. If the cost factor of a stored hash is so high that the check would take minutes, the password is
    treated as not matching.
    """

    def __init__(self, section: EtcdSection) -> None:
        self._section = section

    @property
    def in_use(self) -> LoginIdentity:
        section = self._section
        with suppress(ConfigError, MemberNotAsked):  # reported later, when connecting to a member
            section = resolve_etcd_settings(section)
        return LoginIdentity(user=section.username or "", has_certificate=section.cert is not None)

    def matches_hash(self, stored: bytes) -> bool:
        match = _BCRYPT_HASH.fullmatch(stored)
        return match is not None and int(match[1]) <= _MAX_BCRYPT_COST and bcrypt.checkpw(self._password(), stored)

    def hash_password(self) -> bytes:
        return bcrypt.hashpw(self._password(), bcrypt.gensalt(_BCRYPT_COST, prefix=b"2a"))

    def _password(self) -> bytes:
        return read_configured_password(resolve_etcd_settings(self._section)).encode()[:_MAX_PASSWORD_BYTES]
