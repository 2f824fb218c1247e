"""The benchmarks' bucket on a local S3 server."""

from __future__ import annotations

from pathlib import Path

from real.peers.s3_server import ADMIN
from real.peers.weed import WeedS3

BUCKET = "bench"


def s3_store(s3: WeedS3, work: Path) -> dict[str, str]:
    """Create the bucket and a credentials file in `work`, and return the store's `s3` section."""
    s3.make_bucket(BUCKET)
    credentials = work / "credentials"
    credentials.write_text(
        f"[default]\naws_access_key_id = {ADMIN.access_key}\naws_secret_access_key = {ADMIN.secret_key}\n"
    )
    return {"bucket": BUCKET, "endpoint": s3.endpoint, "region": "us-east-1", "credentials_file": str(credentials)}
