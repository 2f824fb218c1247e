"""The benchmarks' bucket on a local S3 server."""

from __future__ import annotations

from pathlib import Path

from real.peers.s3_server import ADMIN
from real.peers.weed import WeedS3

BUCKET = "bench"


def make_writable_bucket(s3: WeedS3, name: str) -> None:
    """Create an empty bucket, and wait until the server has allocated its volumes.

    SeaweedFS allocates them at the first write. After it has started, it delays that write for about 15 seconds, and logs
    "wait for volume servers to join back". Without this wait, the contender that runs first would be charged for it.
    """
    s3.make_bucket(name)
    client = s3.client()
    client.put_object(Bucket=name, Key="warm-up", Body=bytes(1 << 20))
    client.delete_object(Bucket=name, Key="warm-up")


def s3_store(s3: WeedS3, work: Path) -> dict[str, str]:
    """Create the bucket and a credentials file in `work`, and return the store's `s3` section."""
    make_writable_bucket(s3, BUCKET)
    credentials = work / "credentials"
    credentials.write_text(
        f"[default]\naws_access_key_id = {ADMIN.access_key}\naws_secret_access_key = {ADMIN.secret_key}\n"
    )
    return {"bucket": BUCKET, "endpoint": s3.endpoint, "region": "us-east-1", "credentials_file": str(credentials)}
