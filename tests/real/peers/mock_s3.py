"""An in-memory S3 server on loopback that simulates the quirks of providers that cannot run locally.

It implements the operations that etcd-dr uses, records them in `requests`, and does not verify signatures. A quirk is a
function that receives each request first. It returns a response, or None to let the server handle the request.
"""

from __future__ import annotations

import hashlib
import ssl
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from email.utils import formatdate
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qsl, quote, unquote, urlsplit
from xml.sax.saxutils import escape

from fakes.etcd_section import create_authority

BUCKET = "backups"
_TIME_FORMAT = "%Y-%m-%dT%H:%M:%S.000Z"


@dataclass(frozen=True, slots=True)
class MockRequest:
    """An S3 request. `key` is empty for bucket operations, and header names are lowercase."""

    method: str
    host: str
    path: str
    query: Mapping[str, str]
    headers: Mapping[str, str]
    body: bytes

    @property
    def is_host_style(self) -> bool:
        return self.host.startswith(f"{BUCKET}.")

    @property
    def key(self) -> str:
        path = unquote(self.path).lstrip("/")
        return path if self.is_host_style else path.partition("/")[2]


@dataclass(frozen=True, slots=True)
class MockResponse:
    status: int
    body: bytes = b""
    headers: Mapping[str, str] = field(default_factory=dict)


def s3_error_response(status: int, code: str, message: str) -> MockResponse:
    """Return an S3 error response."""
    return MockResponse(status, f"<Error><Code>{code}</Code><Message>{escape(message)}</Message></Error>".encode())


Quirk = Callable[[MockRequest], MockResponse | None]


def rejects_requests(
    predicate: Callable[[MockRequest], bool], status: int = 403, code: str = "AccessDenied", text: str = ""
) -> Quirk:
    """Return a quirk that rejects the requests that match a predicate."""
    return lambda request: s3_error_response(status, code, text or "Access Denied") if predicate(request) else None


def rejects_checksum_headers(request: MockRequest) -> MockResponse | None:
    """Simulate Backblaze B2."""
    header = next((name for name in request.headers if name.startswith(("x-amz-checksum", "x-amz-sdk-checksum"))), None)
    text = f"Unsupported header '{header}' received for this API call."
    return s3_error_response(400, "InvalidArgument", text) if header else None


def rejects_checksums_in_part_lists(request: MockRequest) -> MockResponse | None:
    """Simulate Google Cloud Storage."""
    text = "The XML in your CompleteMultipartUpload request is malformed."
    is_rejected = request.method == "POST" and b"<Checksum" in request.body
    return s3_error_response(400, "MalformedCompleteMultipartUploadRequest", text) if is_rejected else None


def lacks_upload_listing(request: MockRequest) -> MockResponse | None:
    """Simulate a minimal S3 server, or a gateway to another kind of storage."""
    matches = request.method == "GET" and "uploads" in request.query
    return s3_error_response(501, "NotImplemented", "ListMultipartUploads is not implemented") if matches else None


def denies_upload_listing(request: MockRequest) -> MockResponse | None:
    """Simulate AWS without s3:ListBucketMultipartUploads, which many published policies omit."""
    matches = request.method == "GET" and "uploads" in request.query
    return s3_error_response(403, "AccessDenied", "Access Denied") if matches else None


def lists_objects_instead_of_uploads(request: MockRequest) -> MockResponse | None:
    """Simulate a server that ignores `?uploads` and lists the first 1,000 objects instead."""
    matches = request.method == "GET" and "uploads" in request.query
    return (
        MockResponse(200, b"<ListBucketResult><IsTruncated>true</IsTruncated></ListBucketResult>") if matches else None
    )


def rejects_conditional_multipart(request: MockRequest) -> MockResponse | None:
    """Simulate a server that supports `If-None-Match` for PutObject, but not for CompleteMultipartUpload."""
    text = "A header you provided implies functionality that is not implemented"
    is_rejected = request.method == "POST" and "if-none-match" in request.headers
    return s3_error_response(501, "NotImplemented", text) if is_rejected else None


def requires_virtual_host_style(request: MockRequest) -> MockResponse | None:
    """Simulate Alibaba Cloud OSS. Tencent and Huawei have the same requirement, with different messages."""
    text = "Please use virtual hosted style to access."
    return None if request.is_host_style else s3_error_response(403, "SecondLevelDomainForbidden", text)


def requires_encryption_header(request: MockRequest) -> MockResponse | None:
    """Simulate an AWS bucket policy that denies uploads without `x-amz-server-side-encryption`."""
    is_new = (request.method == "PUT" and "partNumber" not in request.query) or "uploads" in request.query
    is_denied = is_new and "x-amz-server-side-encryption" not in request.headers
    return (
        s3_error_response(403, "AccessDenied", "with an explicit deny in a resource-based policy")
        if is_denied
        else None
    )


def blocks_customer_keys(request: MockRequest) -> MockResponse | None:
    """Simulate AWS, which has blocked SSE-C by default since April 2026."""
    is_new = request.method in {"PUT", "POST"} and "x-amz-server-side-encryption-customer-algorithm" in request.headers
    return s3_error_response(403, "AccessDenied", "Access Denied") if is_new else None


def rejects_aws_regions(request: MockRequest) -> MockResponse | None:
    """Simulate Cloudflare R2, which accepts only `auto`, `us-east-1` and its own region names."""
    is_known = "/us-east-1/s3/" in request.headers.get("authorization", "")
    return (
        None
        if is_known
        else s3_error_response(400, "InvalidRegionName", "The region name 'eu-central-1' is not valid.")
    )


def reports_versioning(*rules: str, status: str = "Enabled") -> Quirk:
    """Return a quirk that reports a versioned bucket, as Backblaze B2 always does. `rules` are lifecycle rules in XML.

    This only reports the settings. To store object versions, use real/peers/s3_versions.py.
    """

    def quirk(request: MockRequest) -> MockResponse | None:
        if request.method == "GET" and "versioning" in request.query:
            return _xml_response("VersioningConfiguration", f"<Status>{status}</Status>")
        if request.method == "GET" and "lifecycle" in request.query:
            missing = s3_error_response(
                404, "NoSuchLifecycleConfiguration", "The lifecycle configuration does not exist"
            )
            configuration = _xml_response("LifecycleConfiguration", *(f"<Rule>{rule}</Rule>" for rule in rules))
            return configuration if rules else missing
        return None

    return quirk


def denies_version_deletion(request: MockRequest) -> MockResponse | None:
    """Simulate a versioned AWS bucket with a policy that omits s3:DeleteObjectVersion."""
    matches = request.method == "DELETE" and "versionId" in request.query
    return s3_error_response(403, "AccessDenied", "Access Denied") if matches else None


def enforces_bucket_lock(server: MockS3, *, prefix: str = "") -> Quirk:
    """Return a quirk that simulates a Cloudflare R2 bucket lock, which takes precedence over request conditions."""

    def is_locked(request: MockRequest) -> bool:
        is_write = request.method in {"PUT", "DELETE"} and "uploadId" not in request.query
        return is_write and request.key in server.objects and request.key.startswith(prefix)

    return rejects_requests(is_locked, 403, "ObjectLockedByBucketPolicy", "The object is locked by the bucket policy.")


class MockS3:
    """A server with one bucket, `backups`. `objects` maps each key to its body and its upload headers."""

    def __init__(self, *quirks: Quirk) -> None:
        self.quirks = list(quirks)
        self.requests: list[MockRequest] = []
        self.objects: dict[str, tuple[bytes, Mapping[str, str]]] = {}
        self.uploads: dict[str, tuple[MockRequest, dict[int, bytes]]] = {}
        self.supports_conditional_multipart = True
        """Whether CompleteMultipartUpload honors `If-None-Match`. PutObject always does."""
        self.returns_version_ids = False
        """Whether PutObject responses include a version ID."""
        self._mutex = threading.Lock()

    def handle(self, request: MockRequest) -> MockResponse:
        with self._mutex:
            self.requests.append(request)
        for quirk in self.quirks:
            response = quirk(request)
            if response is not None:
                return response
        with self._mutex:
            if not request.key:
                return self._handle_bucket(request)
            return (
                self._handle_multipart(request)
                if {"uploads", "uploadId"} & request.query.keys()
                else self._handle_object(request)
            )

    def _handle_bucket(self, request: MockRequest) -> MockResponse:
        if "uploads" in request.query:
            initiated = f"<Initiated>{time.strftime(_TIME_FORMAT, time.gmtime())}</Initiated>"
            entries = [
                f"<Upload><Key>{escape(create_request.key)}</Key><UploadId>{name}</UploadId>{initiated}</Upload>"
                for name, (create_request, _) in self.uploads.items()
            ]
            return _xml_response("ListMultipartUploadsResult", *entries)
        if "object-lock" in request.query:
            return s3_error_response(
                404, "ObjectLockConfigurationNotFoundError", "Object Lock configuration does not exist"
            )
        prefix = request.query.get("prefix", "")
        delimiter = request.query.get("delimiter", "\0")
        keys = [key for key in sorted(self.objects) if key.startswith(prefix)]
        names = {key: key[len(prefix) :].partition(delimiter) for key in keys}
        last_modified = f"<LastModified>{time.strftime(_TIME_FORMAT, time.gmtime())}</LastModified>"
        contents = [
            f"<Contents><Key>{quote(key)}</Key><Size>{len(self.objects[key][0])}</Size>{last_modified}</Contents>"
            for key, (_, slash, _) in names.items()
            if not slash
        ]
        folders = sorted({f"{prefix}{name}/" for name, slash, _ in names.values() if slash})
        prefixes = [f"<CommonPrefixes><Prefix>{quote(name)}</Prefix></CommonPrefixes>" for name in folders]
        return _xml_response("ListBucketResult", "<EncodingType>url</EncodingType>", *contents, *prefixes)

    def _handle_multipart(self, request: MockRequest) -> MockResponse:
        if "uploads" in request.query:
            name = f"upload-{len(self.requests)}"
            self.uploads[name] = request, {}
            return _xml_response("InitiateMultipartUploadResult", f"<UploadId>{name}</UploadId>")
        name = request.query["uploadId"]
        if name not in self.uploads:
            return s3_error_response(404, "NoSuchUpload", "The specified upload does not exist.")
        create_request, parts = self.uploads[name]
        if request.method == "PUT":
            parts[int(request.query["partNumber"])] = request.body
            return MockResponse(200, headers={"ETag": _etag(request.body)})
        if request.method == "POST" and self.supports_conditional_multipart and self._fails_precondition(request):
            return _PRECONDITION_FAILED
        del self.uploads[name]
        if request.method == "DELETE":
            return MockResponse(204)
        self.objects[request.key] = b"".join(parts[number] for number in sorted(parts)), create_request.headers
        return _xml_response("CompleteMultipartUploadResult")

    def _handle_object(self, request: MockRequest) -> MockResponse:
        if request.method == "DELETE":
            self.objects.pop(request.key, None)
            return MockResponse(204)
        if request.method == "PUT":
            if self._fails_precondition(request):
                return _PRECONDITION_FAILED
            self.objects[request.key] = request.body, request.headers
            version = {"x-amz-version-id": f"v{len(self.requests)}"} if self.returns_version_ids else {}
            return MockResponse(200, headers={"ETag": _etag(request.body), **version})
        if request.key not in self.objects:
            return s3_error_response(404, "NoSuchKey", "The specified key does not exist.")
        body, upload_headers = self.objects[request.key]
        metadata = {name: value for name, value in upload_headers.items() if name.startswith("x-amz-meta-")}
        return MockResponse(200, body, {"ETag": _etag(body), "Last-Modified": formatdate(usegmt=True), **metadata})

    def _fails_precondition(self, request: MockRequest) -> bool:
        return "if-none-match" in request.headers and request.key in self.objects


_PRECONDITION_FAILED = s3_error_response(
    412, "PreconditionFailed", "At least one of the pre-conditions you specified did not hold"
)


def _etag(body: bytes) -> str:
    return f'"{hashlib.md5(body, usedforsecurity=False).hexdigest()}"'


def _xml_response(name: str, *elements: str) -> MockResponse:
    return MockResponse(200, f"<{name}><IsTruncated>false</IsTruncated>{''.join(elements)}</{name}>".encode())


def server_tls(directory: Path) -> tuple[ssl.SSLContext, Path]:
    """Return a TLS context for the server, and the path of its CA certificate."""
    tls = create_authority(directory).issue("store")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tls.certificate, tls.key)
    return context, tls.ca


@contextmanager
def serve_s3(store: MockS3, *, tls: ssl.SSLContext | None = None) -> Iterator[int]:
    """Serve the store on loopback, and yield its port."""

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def handle_one_request(self) -> None:
            self.raw_requestline = self.rfile.readline(65537)
            if not self.raw_requestline or not self.parse_request():
                self.close_connection = True
                return
            url = urlsplit(self.path)
            headers = {name.lower(): value for name, value in self.headers.items()}
            host = url.netloc or headers["host"]
            query = dict(parse_qsl(url.query, keep_blank_values=True))
            body = self.rfile.read(int(headers.get("content-length", 0)))
            response = store.handle(MockRequest(self.command, host, url.path, query, headers, body))
            self.send_response_only(response.status)
            for name, value in {"Date": formatdate(usegmt=True), **response.headers}.items():
                self.send_header(name, value)
            self.send_header("Content-Length", str(len(response.body)))
            self.end_headers()
            self.wfile.write(b"" if self.command == "HEAD" else response.body)

    class Server(ThreadingHTTPServer):
        daemon_threads = True

        def handle_error(self, request: object, client_address: object) -> None:
            """Ignore errors, because some tests disconnect the client on purpose."""

    with Server(("127.0.0.1", 0), Handler) as server:
        if tls is not None:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        thread = threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.02}, daemon=True)
        thread.start()
        try:
            yield server.server_port
        finally:
            server.shutdown()
            thread.join()
