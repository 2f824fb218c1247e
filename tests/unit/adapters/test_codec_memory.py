"""Encryption must release its buffers without the garbage collector, which runs rarely in the operator."""

from __future__ import annotations

import gc
import io
import weakref

import pyrage

from etcd_dr.adapters.codec.age import parse_recipients
from etcd_dr.adapters.codec.envelope import EnvelopeEncoder


def test_encryption_releases_its_output_without_a_garbage_collection() -> None:
    recipients = parse_recipients([str(pyrage.x25519.Identity.generate().to_public())])
    encoder = EnvelopeEncoder(zstd_level=1, threads=0, recipients=recipients)
    output = io.BytesIO()
    reference = weakref.ref(output)

    gc.disable()
    try:
        encoder.encode(iter([b"changes"]), output.write)
        del output

        assert reference() is None
    finally:
        gc.enable()
