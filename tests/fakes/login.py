"""An etcd login with readable password hashes, which avoids the cost of bcrypt."""

from __future__ import annotations

from dataclasses import dataclass

from etcd_dr.domain.nodes.environment import LoginIdentity


def fake_hash(password: str) -> bytes:
    """Return a fake hash with the length of a bcrypt hash (60 bytes)."""
    return b"$2a$04$" + password.encode().ljust(53, b".")


@dataclass(frozen=True)
class FakeLogin:
    """Implements ports.etcd.EtcdLogin."""

    user: str
    password: str
    has_certificate: bool = False

    @property
    def in_use(self) -> LoginIdentity:
        return LoginIdentity(user=self.user, has_certificate=self.has_certificate)

    def matches_hash(self, stored: bytes) -> bool:
        return stored == fake_hash(self.password)

    def hash_password(self) -> bytes:
        return fake_hash(self.password)
