"""Describes network failures in plain words.

urllib3's messages name its own objects, as in `HTTPSConnectionPool(host=...)`, and the libraries that use it quote them.
"""

from __future__ import annotations

import re
import socket
import ssl
from collections.abc import Iterator
from http.client import BadStatusLine, IncompleteRead, RemoteDisconnected

from urllib3 import exceptions as urllib3_errors

_SOURCE_LOCATION = re.compile(r" \(_ssl\.c:\d+\)")


def wrapped_errors(error: BaseException | None) -> Iterator[BaseException]:
    """Yield an error and the errors that it wraps. `__context__` is not followed, because it can be unrelated."""
    while error is not None:
        yield error
        candidates = (
            getattr(error, "inner_exception", None),
            getattr(error, "reason", None),
            error.__cause__,
            *error.args,
            getattr(error, "kwargs", {}).get("error"),  # botocore
        )
        error = next((candidate for candidate in candidates if isinstance(candidate, BaseException)), None)


def describe_network_error(error: BaseException) -> str | None:
    """Return the cause of a failed request, or None if the error does not come from urllib3."""
    causes = list(wrapped_errors(error))
    if not any(isinstance(cause, urllib3_errors.HTTPError) for cause in causes):
        return None
    # Compare the exact type, because urllib3 reports "connection refused" with a subclass of this error.
    if any(type(cause) is urllib3_errors.ConnectTimeoutError for cause in causes):
        description = "the connection attempt timed out"
    else:
        description = _describe_root_cause(causes[-1])
    if any(isinstance(cause, urllib3_errors.ProxyError) for cause in causes):
        return f"cannot connect through the proxy: {description}"
    return description


def _describe_root_cause(error: BaseException) -> str:
    match error:
        case TimeoutError() | urllib3_errors.ReadTimeoutError():
            return "timed out waiting for a response"
        case socket.gaierror():
            return f"cannot resolve the host name ({error.strerror})"
        case RemoteDisconnected() | IncompleteRead() | ssl.SSLEOFError() | ssl.SSLZeroReturnError():
            return "the connection was closed before the response was complete"
        case BadStatusLine():
            return "the response is not valid HTTP"
        case ssl.SSLError():
            return _SOURCE_LOCATION.sub("", str(error))  # Users search for OpenSSL's reason code.
        case OSError(strerror=str(reason)):
            return reason
        case urllib3_errors.PoolError() | urllib3_errors.NewConnectionError():
            return str(error).partition(": ")[2]  # The message starts with the pool or the connection.
        case _:
            return str(error)
