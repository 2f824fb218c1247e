"""Selecting the etcd client certificate from the certificates on a node."""

from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from etcd_dr.adapters.context import CancellationSwitch
from etcd_dr.adapters.local_cluster.certificates import LocalAuthority
from etcd_dr.adapters.nodes.client_certificate import ClientTls, read_client_tls
from etcd_dr.adapters.nodes.shell import LocalShell, NodeSession
from etcd_dr.domain.nodes.discovery import NodeClientFiles

NOW = datetime(2026, 8, 20, tzinfo=UTC)


@pytest.fixture
def select(tmp_path: Path) -> Callable[..., ClientTls]:
    """Return a function that selects among the certificates `valid`, `expired`, `garbage`, `keyless` and `missing`."""
    for name, days in (("valid", 1), ("expired", -1), ("garbage", 1), ("keyless", 1)):
        valid = {"valid_from": NOW - timedelta(days=9), "valid_until": NOW + timedelta(days=days)}
        LocalAuthority(tmp_path / name, **valid).issue("client", serves=False)
    (tmp_path / "garbage/client.crt").write_text("not a certificate")
    (tmp_path / "keyless/client.key").unlink()

    def select(names: list[str], *, is_local: bool = True) -> ClientTls:
        files = ("ca.crt", "client.crt", "client.key")
        candidates = [NodeClientFiles(*(str(tmp_path / name / file) for file in files)) for name in names]
        session = NodeSession.start(LocalShell("cp1", location="test", cancellation=CancellationSwitch()), deadline=60)
        return read_client_tls(session, candidates, is_local=is_local, now=NOW)

    return select


@pytest.mark.parametrize(
    ("candidates", "expected"),
    [
        pytest.param(["expired", "valid"], "valid", id="prefers a valid certificate"),
        pytest.param(["missing", "garbage", "keyless", "valid"], "valid", id="skips unusable files"),
        pytest.param(["garbage", "expired"], "expired", id="falls back to an expired certificate"),
    ],
)
def test_first_usable_certificate_is_selected(
    select: Callable[..., ClientTls], tmp_path: Path, candidates: list[str], expected: str
) -> None:
    tls = select(candidates)

    assert tls.cert == tmp_path / expected / "client.crt"
    assert tls.key == tmp_path / expected / "client.key"


def test_ca_is_returned_even_without_a_client_certificate(select: Callable[..., ClientTls], tmp_path: Path) -> None:
    tls = select(["keyless"])

    assert tls.cacert == tmp_path / "keyless/ca.crt"
    assert tls.cert is None
    assert tls.key is None


def test_files_from_another_machine_are_held_in_memory(select: Callable[..., ClientTls], tmp_path: Path) -> None:
    key = select(["valid"], is_local=False).key

    assert str(key) == f"cp1:{tmp_path}/valid/client.key"
    assert key.body == (tmp_path / "valid/client.key").read_bytes()


def test_prefers_the_valid_certificate_of_another_node_to_an_expired_one() -> None:
    expired = ClientTls(cert=Path("cp1.crt"), is_expired=True)
    valid = ClientTls(cert=Path("cp2.crt"))

    assert ClientTls().or_better(expired).or_better(valid) is valid
    assert expired.or_better(ClientTls()) is expired
    assert valid.or_better(expired) is valid
