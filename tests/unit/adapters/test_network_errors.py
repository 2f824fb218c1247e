"""Errors describe a network failure without quoting the objects of urllib3."""

from __future__ import annotations

import socket

import pytest
import urllib3
from botocore.exceptions import ResponseStreamingError
from kubernetes.client import Configuration

from etcd_dr.adapters.kubernetes.api import KubernetesApi
from etcd_dr.adapters.kubernetes.transport import KubernetesLogin
from etcd_dr.adapters.network_errors import describe_network_error
from etcd_dr.adapters.stores.azure import failures as azure_failures
from etcd_dr.adapters.stores.gcs import failures as gcs_failures
from etcd_dr.adapters.stores.s3 import failures as s3_failures
from etcd_dr.errors import ApiUnreachable

POOL = urllib3.HTTPSConnectionPool("127.0.0.1", 6443)
READ_TIMEOUT = urllib3.exceptions.ReadTimeoutError(POOL, "/readyz", "Read timed out. (read timeout=3.0)")
RESET = ConnectionResetError(104, "Connection reset by peer")


@pytest.mark.parametrize(
    ("error", "description"),
    [
        (READ_TIMEOUT, "timed out waiting for a response"),
        (urllib3.exceptions.MaxRetryError(POOL, "/", READ_TIMEOUT), "timed out waiting for a response"),
        (urllib3.exceptions.ConnectTimeoutError(POOL, "timed out"), "the connection attempt timed out"),
        (urllib3.exceptions.ProtocolError("Connection aborted.", RESET), "Connection reset by peer"),
        (urllib3.exceptions.ProxyError("failed", RESET), "cannot connect through the proxy: Connection reset by peer"),
        (urllib3.exceptions.ClosedPoolError(POOL, "Pool is closed."), "Pool is closed."),
        (FileNotFoundError(2, "No such file or directory", "ca.crt"), None),
    ],
)
def test_describes_the_cause(error: Exception, description: str | None) -> None:
    assert describe_network_error(error) == description


def test_stores_report_a_truncated_download_in_plain_words() -> None:
    cause = urllib3.exceptions.IncompleteRead(2, 7)
    error = urllib3.exceptions.ProtocolError(f"Connection broken: {cause!r}", cause)
    expected = "the connection was closed before the response was complete"

    assert azure_failures.describe_cause(error) == expected
    assert expected in gcs_failures.translate_error(error, bucket="b", key="k", endpoint="http://127.0.0.1").message
    assert s3_failures._classify_exception(ResponseStreamingError(error=error))[1]["reason"] == expected


@pytest.mark.parametrize(
    ("is_listening", "cause"), [(False, "Connection refused"), (True, "timed out waiting for a response")]
)
def test_starting_api_server_is_reported_in_plain_words(is_listening: bool, cause: str) -> None:
    with socket.socket() as server:
        server.bind(("127.0.0.1", 0))
        if is_listening:
            server.listen()
        configuration = Configuration(host=f"https://127.0.0.1:{server.getsockname()[1]}")
        configuration.proxy = None
        api = KubernetesApi(KubernetesLogin(configuration), namespace="default")

        with pytest.raises(ApiUnreachable) as raised:
            api.get("/readyz", seconds=0.2)

    assert raised.value.message == f"GET /readyz: {cause}"
