"""Control-plane file names, untrusted companion archives, and key files that cannot decrypt the snapshot's Secrets."""

from __future__ import annotations

import io
import tarfile

import pytest
from hypothesis import given
from hypothesis import strategies as st

from builders.readiness import readiness_facts
from etcd_dr.domain.findings import Severity
from etcd_dr.domain.health.findings.evaluation import evaluate_readiness
from etcd_dr.domain.readiness.verdict import ReadinessVerdict
from etcd_dr.domain.snapshots.control_plane_files import (
    ControlPlaneFile,
    ControlPlaneFileLimits,
    control_plane_file_name,
    find_control_plane_file,
    missing_files,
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
from fakes.catalog import (
    catalog_of,
    control_plane_files_facts,
    snapshot,
    utc_time,
    with_manifest,
)

LIMITS = ControlPlaneFileLimits()
CA = ControlPlaneFile("m1/etc/kubernetes/pki/ca.key", 0o600, b"secret")
CRT = ControlPlaneFile("local/etc/kubernetes/pki/ca.crt", 0o644, b"public")


def test_name_is_origin_and_path() -> None:
    assert control_plane_file_name("m1", "/etc/a") == "m1/etc/a"
    assert parse_name("m1/etc/a") == ("m1", "/etc/a")


@pytest.mark.parametrize(
    "name",
    [
        *("", "m1", "m1/", "/etc/a", "../etc/a", "m1/../etc", "m1//a", "m1/./a", "m1/a/..", "m1/a\n", "m1/a\\b"),
        *(".m/a", "m1/\x1b[2J", f"m1/{1000 * 'a'}"),
    ],
)
def test_rejects_an_unsafe_name(name: str) -> None:
    """Names come from the store, and are printed and used as paths."""
    with pytest.raises(ValueError, match="invalid control-plane file name"):
        parse_name(name)


@given(
    st.lists(st.tuples(st.from_regex(r"[a-z]{1,8}/[a-z]{1,30}", fullmatch=True), st.binary(max_size=2000)), max_size=9)
)
def test_archive_round_trips_and_is_deterministic(pairs: list[tuple[str, bytes]]) -> None:
    files = tuple(ControlPlaneFile(name, 0o600, body) for name, body in sorted(dict(pairs).items()))

    assert unpack(pack(files), subject="x", limits=LIMITS) == files
    assert pack(reversed(files)) == pack(files)


def archive(*names: str, kind: bytes = tarfile.REGTYPE, link: str = "") -> bytes:
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as tar:
        for name in names:
            header = tarfile.TarInfo(name)
            header.type = kind
            header.linkname = link
            tar.addfile(header, io.BytesIO())
    return buffer.getvalue()


@pytest.mark.parametrize(
    "body",
    [
        pytest.param(archive("/etc/passwd"), id="absolute"),
        pytest.param(archive("m1/../../etc/passwd"), id="path traversal"),
        pytest.param(archive("m1/a", kind=tarfile.SYMTYPE, link="/etc/passwd"), id="symlink"),
        pytest.param(archive("m1/a", kind=tarfile.LNKTYPE, link="m1/b"), id="hardlink"),
        pytest.param(archive("m1/a", kind=tarfile.CHRTYPE), id="device"),
        pytest.param(archive("m1/a", kind=tarfile.FIFOTYPE), id="pipe"),
        pytest.param(archive("m1/a", kind=tarfile.DIRTYPE), id="directory"),
        pytest.param(archive("m1/a", "m1/a"), id="duplicate name"),
        pytest.param(pack([CA])[:600], id="truncated"),
        pytest.param(b"not a tar archive" * 100, id="noise"),
        pytest.param(pack([CA, CRT]).replace(b"m1/etc", b"../etc"), id="edited"),
    ],
)
def test_rejects_an_unsafe_or_invalid_archive(body: bytes) -> None:
    with pytest.raises(SnapshotDamaged):
        unpack(body, subject="s3://bucket/companions", limits=LIMITS)


@given(st.binary(max_size=3000), st.integers(0, 4000))
def test_corrupt_archive_raises_snapshot_damaged_or_has_valid_names(noise: bytes, at: int) -> None:
    body = bytearray(pack([CA, CRT]))
    body[at : at + len(noise)] = noise
    try:
        files = unpack(bytes(body), subject="x", limits=LIMITS)
    except SnapshotDamaged:
        return
    for file in files:
        parse_name(file.name)


def test_rejects_too_many_files() -> None:
    with pytest.raises(SnapshotDamaged, match="more than 1"):
        unpack(pack([CA, CRT]), subject="x", limits=ControlPlaneFileLimits(files=1))


def test_missing_control_plane_files_ignores_other_nodes_and_unsafe_names() -> None:
    saved = control_plane_files_facts("m1/etc/a", "m1/etc/b", "m2/etc/c", "local/etc/d", "m1/../etc/shadow")

    assert missing_files(saved, node="m1", has_file={"/etc/a"}.__contains__) == ("/etc/b",)
    assert missing_files(None, node="m1", has_file={"/etc/a"}.__contains__) == ()


def test_prefers_the_file_of_the_node_to_the_local_file() -> None:
    """A node must never get another node's certificates."""
    own = ControlPlaneFile("m1/etc/x", 0o600, b"own")
    common = ControlPlaneFile("local/etc/x", 0o600, b"common")

    assert find_control_plane_file([common, own], node="m1", path="/etc/x") == own
    assert find_control_plane_file([common, own], node="m2", path="/etc/x") == common
    assert find_control_plane_file([own], node="m2", path="/etc/x") is None


def test_traceback_prints_no_private_key() -> None:
    assert "secret" not in repr(CA)


CP1 = "cp1/etc/kubernetes/enc/enc.yaml"
CP2 = "cp2/etc/kubernetes/enc/enc.yaml"


def trial(name: str, opened: int, *, is_in_use: bool = False) -> KeyFileTrial:
    return KeyFileTrial(name=name, tried=5, opened=opened, problem="has no key aescbc key1", is_in_use=is_in_use)


@pytest.mark.parametrize(
    ("trials", "expected"),
    [
        pytest.param([], None, id="none"),
        pytest.param([trial(CP1, 5), trial(CP2, 5)], None, id="right"),
        pytest.param([trial(CP1, 0), trial(CP2, 0)], (f"{CP1}, {CP2}", Severity.CRITICAL), id="wrong"),
        pytest.param([trial(CP1, 5), trial(CP2, 4)], (CP2, Severity.WARNING), id="one node"),
        pytest.param([trial(CP1, 5), trial(f"{CP1}.old", 0)], None, id="old copy"),
        pytest.param(
            [trial(CP1, 0, is_in_use=True), trial(f"{CP1}.old", 5)],
            (CP1, Severity.WARNING),
            id="active file is wrong, backup copy is correct",
        ),
        pytest.param([trial("../\n", 0)], ("../\n", Severity.CRITICAL), id="forged"),
    ],
)
def test_evaluates_the_key_file_of_every_node(trials: list[KeyFileTrial], expected: object) -> None:
    """If the API server's key file is known, it must decrypt everything. Otherwise, any file on the node may do so."""
    problem = find_key_file_problem(trials)

    assert (problem and (problem.evidence["files"], problem.severity)) == expected


def with_key_file(original: Snapshot, *, opened: int) -> Snapshot:
    return with_manifest(original, control_plane_files=control_plane_files_facts(CP1), key_files=(trial(CP1, opened),))


def test_suggests_pinning_an_older_snapshot_with_a_working_key_file() -> None:
    """That snapshot may contain the only copy of the key."""
    older = with_key_file(snapshot("2026-08-20 02:00"), opened=5)
    newest = with_key_file(snapshot("2026-08-20 03:00"), opened=0)

    problem = newest_key_file_problem(catalog_of(older, newest))

    assert problem is not None
    assert f"etcd-dr snapshot pin {older.id}" in problem.next_step
    assert newest_key_file_problem(catalog_of(older)) is None


def test_wrong_key_file_lowers_the_readiness_verdict() -> None:
    """The database can be restored, but its Secrets cannot be decrypted."""
    now = utc_time("2026-08-20 03:30")
    catalog = catalog_of(with_key_file(snapshot("2026-08-20 03:00"), opened=0))

    readiness = evaluate_readiness(readiness_facts(catalog, now=now))

    assert readiness.verdict is ReadinessVerdict.YES_BUT
    assert "secrets.closed" in [reason.code for reason in readiness.reasons]


@pytest.mark.parametrize(
    ("name", "body", "expected"),
    [
        (CP1, b"", True),
        ("cp1/var/lib/rancher/k3s/server/cred/encryption-config.json", b"overwritten", True),
        ("local/etc/keys", b'{"kind": "EncryptionConfiguration"}', True),
        ("local/etc/keys", b"kind: EncryptionConfig\napiVersion: v1", True),
        ("cp1/etc/kubernetes/pki/ca.key", b"-----BEGIN", False),
        ("cp1/var/lib/rancher/k3s/server/cred/encryption-state.json", b"{}", False),
    ],
)
def test_recognizes_a_key_file_by_content_or_name(name: str, body: bytes, expected: bool) -> None:
    """The name identifies a key file whose content was overwritten."""
    assert is_key_file(ControlPlaneFile(name, 0o600, body)) is expected


def test_reads_the_active_key_file_from_the_api_server_manifest() -> None:
    pod = b"    - --encryption-provider-config-automatic-reload=true\n    - --encryption-provider-config=/etc/enc/a.yaml\n"
    manifest = ControlPlaneFile("cp2/etc/kubernetes/manifests/kube-apiserver.yaml", 0o600, pod)

    assert key_files_in_use([manifest]) == {"cp2/etc/enc/a.yaml"}


def test_key_file_result_in_the_wording_of_an_earlier_release_is_still_reported() -> None:
    stored = KeyFileTrial(name=CP1, tried=6, opened=5, problem="has no key aescbc key1", is_in_use=True)

    problem = find_key_file_problem([stored])

    assert problem is not None
    assert problem.evidence == {"files": CP1}
    assert "(has no key aescbc key1)" in problem.summary
