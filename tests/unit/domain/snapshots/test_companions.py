"""Names of companions, archives that come back from a bucket, and key files that do not open what they encrypted."""

from __future__ import annotations

import io
import tarfile

import pytest
from hypothesis import given
from hypothesis import strategies as st

from etcd_dr.domain.readiness.verdict import ReadinessFacts, ReadinessVerdict, evaluate_readiness
from etcd_dr.domain.snapshots.companions import (
    CompanionFile,
    CompanionLimits,
    companion_name,
    find_companion,
    missing_companions,
    pack,
    parse_name,
    unpack,
)
from etcd_dr.domain.snapshots.key_files import (
    find_key_file_problem,
    is_key_file,
    key_files_in_use,
    newest_key_file_problem,
)
from etcd_dr.domain.snapshots.manifest import KeyFileTrial
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.errors import SnapshotDamaged
from fakes.catalog import catalog_of, moment, snapshot
from fakes.shorthand import changed, companions

LIMITS = CompanionLimits()
CA = CompanionFile("m1/etc/kubernetes/pki/ca.key", 0o600, b"secret")
CRT = CompanionFile("local/etc/kubernetes/pki/ca.crt", 0o644, b"public")


def test_name_is_origin_and_path() -> None:
    assert companion_name("m1", "/etc/a") == "m1/etc/a"
    assert parse_name("m1/etc/a") == ("m1", "/etc/a")


@pytest.mark.parametrize(
    "name",
    [
        *("", "m1", "m1/", "/etc/a", "../etc/a", "m1/../etc", "m1//a", "m1/./a", "m1/a/..", "m1/a\n", "m1/a\\b"),
        *(".m/a", "m1/\x1b[2J", f"m1/{1000 * 'a'}"),
    ],
)
def test_name_that_could_lead_elsewhere_is_none(name: str) -> None:
    """It comes back from a bucket, and is printed and written to."""
    with pytest.raises(ValueError, match="invalid companion file name"):
        parse_name(name)


@given(
    st.lists(st.tuples(st.from_regex(r"[a-z]{1,8}/[a-z]{1,30}", fullmatch=True), st.binary(max_size=2000)), max_size=9)
)
def test_archive_gives_back_what_was_put_in(pairs: list[tuple[str, bytes]]) -> None:
    files = tuple(CompanionFile(name, 0o600, body) for name, body in sorted(dict(pairs).items()))

    assert unpack(pack(files), subject="x", limits=LIMITS) == files
    assert pack(reversed(files)) == pack(files)


def archive(*names: str, kind: bytes = tarfile.REGTYPE, link: str = "") -> bytes:
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as made:
        for name in names:
            header = tarfile.TarInfo(name)
            header.type, header.linkname = kind, link
            made.addfile(header, io.BytesIO())
    return buffer.getvalue()


@pytest.mark.parametrize(
    "body",
    [
        pytest.param(archive("/etc/passwd"), id="absolute"),
        pytest.param(archive("m1/../../etc/passwd"), id="climbing"),
        pytest.param(archive("m1/a", kind=tarfile.SYMTYPE, link="/etc/passwd"), id="symlink"),
        pytest.param(archive("m1/a", kind=tarfile.LNKTYPE, link="m1/b"), id="hardlink"),
        pytest.param(archive("m1/a", kind=tarfile.CHRTYPE), id="device"),
        pytest.param(archive("m1/a", kind=tarfile.FIFOTYPE), id="pipe"),
        pytest.param(archive("m1/a", kind=tarfile.DIRTYPE), id="directory"),
        pytest.param(archive("m1/a", "m1/a"), id="twice"),
        pytest.param(pack([CA])[:600], id="cut"),
        pytest.param(b"not a tar archive" * 100, id="noise"),
        pytest.param(pack([CA, CRT]).replace(b"m1/etc", b"../etc"), id="edited"),
    ],
)
def test_hostile_archive_is_refused_whole(body: bytes) -> None:
    with pytest.raises(SnapshotDamaged):
        unpack(body, subject="s3://bucket/companions", limits=LIMITS)


@given(st.binary(max_size=3000), st.integers(0, 4000))
def test_noise_is_damage_and_nothing_else(noise: bytes, at: int) -> None:
    body = bytearray(pack([CA, CRT]))
    body[at : at + len(noise)] = noise
    try:
        found = unpack(bytes(body), subject="x", limits=LIMITS)
    except SnapshotDamaged:
        return
    for file in found:
        parse_name(file.name)


def test_too_many_files_are_refused() -> None:
    with pytest.raises(SnapshotDamaged, match="more than 1"):
        unpack(pack([CA, CRT]), subject="x", limits=CompanionLimits(files=1))


def test_node_lacks_what_it_had_and_has_no_more() -> None:
    """Only its own files count, and hostile names do not."""
    kept = companions("m1/etc/a", "m1/etc/b", "m2/etc/c", "local/etc/d", "m1/../etc/shadow")

    assert missing_companions(kept, node="m1", has_file={"/etc/a"}.__contains__) == ("/etc/b",)
    assert missing_companions(None, node="m1", has_file={"/etc/a"}.__contains__) == ()


def test_own_file_goes_before_the_common_one() -> None:
    """Certificates of a node are not those of another."""
    own = CompanionFile("m1/etc/x", 0o600, b"own")
    common = CompanionFile("local/etc/x", 0o600, b"common")

    assert find_companion([common, own], node="m1", path="/etc/x") == own
    assert find_companion([common, own], node="m2", path="/etc/x") == common
    assert find_companion([own], node="m2", path="/etc/x") is None


def test_traceback_prints_no_private_key() -> None:
    assert "secret" not in repr(CA)


CP1, CP2 = "cp1/etc/kubernetes/enc/enc.yaml", "cp2/etc/kubernetes/enc/enc.yaml"


def trial(name: str, opened: int, *, is_in_use: bool = False) -> KeyFileTrial:
    return KeyFileTrial(name=name, tried=5, opened=opened, problem="has no key aescbc key1", is_in_use=is_in_use)


@pytest.mark.parametrize(
    ("trials", "wrong"),
    [
        pytest.param([], None, id="none"),
        pytest.param([trial(CP1, 5), trial(CP2, 5)], None, id="right"),
        pytest.param([trial(CP1, 0), trial(CP2, 0)], ((CP1, CP2), True), id="wrong"),
        pytest.param([trial(CP1, 5), trial(CP2, 4)], ((CP2,), False), id="one node"),
        pytest.param([trial(CP1, 5), trial(f"{CP1}.old", 0)], None, id="old copy"),
        pytest.param(
            [trial(CP1, 0, is_in_use=True), trial(f"{CP1}.old", 5)], ((CP1,), False), id="overwritten beside its copy"
        ),
        pytest.param([trial("../\n", 0)], (("../\n",), True), id="forged"),
    ],
)
def test_key_file_of_each_node_is_judged(trials: list[KeyFileTrial], wrong: object) -> None:
    """The one that the API server is started with, where that is known; else one that opens everything is enough."""
    closed = find_key_file_problem(trials)

    assert (closed and (closed.files, closed.is_everywhere)) == wrong


def with_key_file(one: Snapshot, *, opened: int) -> Snapshot:
    return changed(one, companions=companions(CP1), key_files=(trial(CP1, opened),))


def test_older_snapshot_with_the_right_file_is_named() -> None:
    """It must not expire: the key may be nowhere else."""
    older = with_key_file(snapshot("2026-08-20 02:00"), opened=5)
    newest = with_key_file(snapshot("2026-08-20 03:00"), opened=0)

    closed = newest_key_file_problem(catalog_of(older, newest))

    assert closed is not None
    assert f"etcd-dr snapshot pin {older.id}" in closed.next_step
    assert newest_key_file_problem(catalog_of(older)) is None


def test_readiness_has_a_reservation() -> None:
    """The database comes back, and its Secrets do not."""
    now = moment("2026-08-20 03:30")
    catalog = catalog_of(with_key_file(snapshot("2026-08-20 03:00"), opened=0))

    readiness = evaluate_readiness(ReadinessFacts(cluster="prod", now=now, catalog=catalog, read_at=now))

    assert readiness.verdict is ReadinessVerdict.YES_BUT
    assert "secrets.closed" in [reason.code for reason in readiness.reasons]


@pytest.mark.parametrize(
    ("name", "body", "is_one"),
    [
        (CP1, b"", True),
        ("cp1/var/lib/rancher/k3s/server/cred/encryption-config.json", b"overwritten", True),
        ("local/etc/keys", b'{"kind": "EncryptionConfiguration"}', True),
        ("local/etc/keys", b"kind: EncryptionConfig\napiVersion: v1", True),
        ("cp1/etc/kubernetes/pki/ca.key", b"-----BEGIN", False),
        ("cp1/var/lib/rancher/k3s/server/cred/encryption-state.json", b"{}", False),
    ],
)
def test_key_file_is_known_by_its_content_or_its_name(name: str, body: bytes, is_one: bool) -> None:
    """One that was overwritten is one still."""
    assert is_key_file(CompanionFile(name, 0o600, body)) is is_one


def test_manifest_of_the_api_server_names_the_file_in_use_on_its_own_node() -> None:
    pod = b"    - --encryption-provider-config-automatic-reload=true\n    - --encryption-provider-config=/etc/enc/a.yaml\n"
    manifest = CompanionFile("cp2/etc/kubernetes/manifests/kube-apiserver.yaml", 0o600, pod)

    assert key_files_in_use([manifest]) == {"cp2/etc/enc/a.yaml"}


def test_key_file_result_in_the_wording_of_an_earlier_release_is_still_reported() -> None:
    stored = KeyFileTrial(name=CP1, tried=6, opened=5, problem="has no key aescbc key1", is_in_use=True)

    closed = find_key_file_problem([stored])

    assert closed is not None
    assert closed.files == (CP1,)
    assert "(has no key aescbc key1)" in closed.summary
