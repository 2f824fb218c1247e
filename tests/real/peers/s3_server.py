"""The base class for real S3 test servers, which provides the endpoint and boto3 clients."""

from __future__ import annotations

import contextlib
import functools
from dataclasses import dataclass
from typing import Any

import boto3
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError

from real.peers.server import Server, wait_until  # noqa: F401 - the benchmarks take `wait_until` from here


@dataclass(frozen=True, slots=True)
class S3Credentials:
    access_key: str
    secret_key: str


ADMIN = S3Credentials("admin-access", "admin-secret-0123456789")
"""Has all permissions."""


class S3Server(Server):
    """A server with one endpoint, which is ready once an object can be written."""

    @property
    def endpoint(self) -> str:
        return f"http://127.0.0.1:{self.port}"

    def client(self, credentials: S3Credentials = ADMIN, **options: Any) -> Any:
        """Return a boto3 client with path-style addressing and no retries. `options` are passed to boto3.

        Clients without options are cached, because creating one takes a tenth of a second.
        """
        if options:
            return _new_client(options.pop("endpoint_url", self.endpoint), credentials, **options)
        return _client(self.endpoint, credentials)

    def make_bucket(self, name: str, *, object_lock: bool = False) -> str:
        """Create a bucket and return its name. `object_lock` also enables versioning.

        An existing bucket is not an error, because tests that need a fixed name share the server.
        """
        options = {"ObjectLockEnabledForBucket": True} if object_lock else {}
        client = self.client()
        with contextlib.suppress(client.exceptions.BucketAlreadyOwnedByYou):
            client.create_bucket(Bucket=name, **options)
        return name

    def is_ready(self) -> bool:
        client = self.client()
        try:
            if "ready" not in [bucket["Name"] for bucket in client.list_buckets()["Buckets"]]:
                client.create_bucket(Bucket="ready")
            client.put_object(Bucket="ready", Key="ready", Body=b"ready")
        except (BotoCoreError, ClientError):
            return False
        return True


def _new_client(endpoint: str, credentials: S3Credentials, **options: Any) -> Any:
    configured = Config(
        s3={"addressing_style": "path"},
        retries={"total_max_attempts": 1},
        connect_timeout=5,
        read_timeout=30,
    )
    return boto3.client(
        "s3",
        endpoint_url=endpoint,
        region_name="us-east-1",
        aws_access_key_id=credentials.access_key,
        aws_secret_access_key=credentials.secret_key,
        config=configured,
        **options,
    )


_client = functools.cache(_new_client)
