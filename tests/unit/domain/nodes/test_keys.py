"""Fingerprints of a node's signing keys and certificate authorities."""

from __future__ import annotations

import hashlib
import subprocess

from etcd_dr.domain.nodes.keys import fingerprint_node_files, fingerprint_pem, read_flags
from etcd_dr.domain.records import canonical_json
from fakes.node_keys import NodeAuthority, NodeKey

KEY = NodeKey()
OTHER = NodeKey()
MANIFEST = b"""\
spec:
  containers:
  - command:
    - kube-apiserver
    # - --service-account-issuer=https://was.example
    - --service-account-issuer=https://new.example
    - --service-account-issuer=https://old.example
    - --service-account-key-file=/keys/now.pem
    - --service-account-key-file=/keys/before.pem
    - "--service-account-signing-key-file=/keys/secret"
    - --service-cluster-ip-range=10.96.0.0/12,fd00::/108
    - --tls-private-key-file=/keys/tls.key
"""


def test_fingerprint_matches_openssl_for_every_key_encoding() -> None:
    """Only the public key is hashed, so converting a file keeps its fingerprint, and users can verify it manually."""
    command = ["openssl", "pkey", "-pubout", "-outform", "DER"]
    der = subprocess.run(command, input=KEY.pkcs8, capture_output=True, check=True).stdout

    for form in (KEY.pkcs8, KEY.traditional, KEY.public, KEY.certificate):
        assert [part.key for part in fingerprint_pem(form)] == [hashlib.sha256(der).hexdigest()]


def test_fingerprints_every_valid_key_in_a_file_and_skips_the_rest() -> None:
    damaged = b"-----BEGIN PUBLIC KEY-----\nAAAA\n-----END PUBLIC KEY-----\n"

    parts = fingerprint_pem(KEY.public + damaged + b"# a word\n" + OTHER.public)

    assert [part.key for part in parts] == [KEY.fingerprint, OTHER.fingerprint]


def test_reads_repeated_flags_in_order_and_skips_comments() -> None:
    flags = read_flags(MANIFEST)

    assert flags == {
        "service-account-issuer": ("https://new.example", "https://old.example"),
        "service-account-key-file": ("/keys/now.pem", "/keys/before.pem"),
        "service-account-signing-key-file": ("/keys/secret",),
        "service-cluster-ip-range": ("10.96.0.0/12,fd00::/108",),
    }
    for other in (
        b'["kube-apiserver", "--etcd-prefix=/o", "--v=2"]',
        b"/bin/kube-apiserver --etcd-prefix /o \\\n --v=2",
    ):
        assert read_flags(other) == {"etcd-prefix": ("/o",)}
    assert read_flags(b"- etcd\n- --etcd-prefix=/other") == {}


def test_manifest_flags_determine_the_signing_and_verification_keys() -> None:
    files = {
        "/etc/kubernetes/manifests/kube-apiserver.yaml": MANIFEST,
        "/keys/now.pem": KEY.public,
        "/keys/before.pem": OTHER.public,
        "/keys/secret": KEY.pkcs8,
    }

    node = fingerprint_node_files("cp1", files)

    assert node.signing_keys == {KEY.fingerprint}
    assert node.verification_keys == {KEY.fingerprint, OTHER.fingerprint}


def test_leaf_certificates_are_not_listed_as_authorities() -> None:
    """Leaf certificates are renewed every year, which is not worth reporting."""
    authority = NodeAuthority()
    files = {
        "/pki/ca.crt": authority.certificate,
        "/pki/apiserver.crt": KEY.certificate,
        "/pki/ca.key": authority.key.pkcs8,
    }

    node = fingerprint_node_files("cp1", files)

    assert [file.path for file in node.authorities] == ["/pki/ca.crt"]
    assert node.token_keys == ()


def test_fingerprints_contain_no_private_key() -> None:
    """Anyone with read access to the bucket can read a manifest."""
    serialized = canonical_json(fingerprint_node_files("cp1", {"/pki/sa.key": KEY.pkcs8})).decode()

    assert "PRIVATE" not in serialized
    assert len(serialized) < 250


def test_system_trust_store_is_omitted() -> None:
    """Otherwise, backing up all of /etc would add every public CA to each manifest."""
    system_cas = {f"/etc/ssl/certs/{number}.pem": NodeAuthority().certificate for number in range(17)}
    bundle = {"/etc/ssl/cert.pem": b"".join(system_cas.values())}

    node = fingerprint_node_files("cp1", {**system_cas, **bundle, "/pki/ca.crt": NodeAuthority().certificate})

    assert [file.path for file in node.authorities] == ["/pki/ca.crt"]
