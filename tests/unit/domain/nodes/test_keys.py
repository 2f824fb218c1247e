"""What a node signs and trusts with, read from its files without their secrets."""

from __future__ import annotations

import hashlib
import subprocess

from etcd_dr.domain.nodes.keys import fingerprint_node_files, fingerprint_pem, read_flags
from etcd_dr.domain.records import canonical_json
from fakes.node_keys import NodeAuthority, NodeKey

KEY, OTHER = NodeKey(), NodeKey()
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


def test_key_has_in_every_form_the_fingerprint_that_openssl_gives_it() -> None:
    """Only its public part is in it, so that a rewritten file is no other key; a person can compare by hand."""
    command = ["openssl", "pkey", "-pubout", "-outform", "DER"]
    der = subprocess.run(command, input=KEY.pkcs8, capture_output=True, check=True).stdout

    for form in (KEY.pkcs8, KEY.traditional, KEY.public, KEY.certificate):
        assert [part.key for part in fingerprint_pem(form)] == [hashlib.sha256(der).hexdigest()]


def test_every_key_of_a_file_counts_and_what_is_none_does_not() -> None:
    """A file of public keys may name several, and may have been damaged in between."""
    damaged = b"-----BEGIN PUBLIC KEY-----\nAAAA\n-----END PUBLIC KEY-----\n"

    parts = fingerprint_pem(KEY.public + damaged + b"# a word\n" + OTHER.public)

    assert [part.key for part in parts] == [KEY.fingerprint, OTHER.fingerprint]


def test_flags_are_those_in_force() -> None:
    """In their order, with repeated ones, and without comments."""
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


def test_manifest_says_which_keys_sign_and_which_are_accepted() -> None:
    """Whatever the files are called."""
    files = {
        "/etc/kubernetes/manifests/kube-apiserver.yaml": MANIFEST,
        "/keys/now.pem": KEY.public,
        "/keys/before.pem": OTHER.public,
        "/keys/secret": KEY.pkcs8,
    }

    node = fingerprint_node_files("cp1", files)

    assert node.signing_keys == {KEY.fingerprint}
    assert node.verification_keys == {KEY.fingerprint, OTHER.fingerprint}


def test_certificates_that_sign_nothing_are_no_authorities() -> None:
    """They are renewed each year, and nobody has to be told."""
    authority = NodeAuthority()
    files = {
        "/pki/ca.crt": authority.certificate,
        "/pki/apiserver.crt": KEY.certificate,
        "/pki/ca.key": authority.key.pkcs8,
    }

    node = fingerprint_node_files("cp1", files)

    assert [file.path for file in node.authorities] == ["/pki/ca.crt"]
    assert node.token_keys == ()


def test_nothing_secret_is_kept() -> None:
    """A manifest is read by everybody who may list a bucket."""
    kept = canonical_json(fingerprint_node_files("cp1", {"/pki/sa.key": KEY.pkcs8})).decode()

    assert "PRIVATE" not in kept
    assert len(kept) < 250


def test_authorities_of_the_whole_world_are_left_out() -> None:
    """A configuration that keeps /etc whole would fill each manifest with them."""
    world = {f"/etc/ssl/certs/{number}.pem": NodeAuthority().certificate for number in range(17)}
    bundle = {"/etc/ssl/cert.pem": b"".join(world.values())}

    node = fingerprint_node_files("cp1", {**world, **bundle, "/pki/ca.crt": NodeAuthority().certificate})

    assert [file.path for file in node.authorities] == ["/pki/ca.crt"]
