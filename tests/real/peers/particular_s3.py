"""An S3 server in this process, in memory and on loopback, with the habits of stores that cannot be had here.

It does what etcd-dr asks of a store and checks no signatures. A habit is a function that sees a request first, and may
answer it; each says whose habit it is. What it was asked is kept in `requests`.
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

from fakes.etcd_section import authority_in

BUCKET = "backups"
_TIME = "%Y-%m-%dT%H:%M:%S.000Z"


@dataclass(frozen=True, slots=True)
class Asked:
    """One request. `key` is empty for the bucket itself; names of headers are lower case."""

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
class Answer:
    status: int
    body: bytes = b""
    headers: Mapping[str, str] = field(default_factory=dict)


def refusal(status: int, code: str, message: str) -> Answer:
    """Return an error as S3 words it."""
    return Answer(status, f"<Error><Code>{code}</Code><Message>{escape(message)}</Message></Error>".encode())


Habit = Callable[[Asked], Answer | None]


def refuses(is_meant: Callable[[Asked], bool], status: int = 403, code: str = "AccessDenied", text: str = "") -> Habit:
    """Return the habit of refusing some requests."""
    return lambda asked: refusal(status, code, text or "Access Denied") if is_meant(asked) else None


def refuses_checksum_headers(asked: Asked) -> Answer | None:
    """Backblaze B2."""
    found = next((name for name in asked.headers if name.startswith(("x-amz-checksum", "x-amz-sdk-checksum"))), None)
    text = f"Unsupported header '{found}' received for this API call."
    return refusal(400, "InvalidArgument", text) if found else None


def refuses_checksums_in_part_lists(asked: Asked) -> Answer | None:
    """Google Cloud Storage."""
    text = "The XML in your CompleteMultipartUpload request is malformed."
    is_refused = asked.method == "POST" and b"<Checksum" in asked.body
    return refusal(400, "MalformedCompleteMultipartUploadRequest", text) if is_refused else None


def has_no_list_of_uploads(asked: Asked) -> Answer | None:
    """Small servers, and gateways before other kinds of storage."""
    is_asked = asked.method == "GET" and "uploads" in asked.query
    return refusal(501, "NotImplemented", "ListMultipartUploads is not implemented") if is_asked else None


def denies_list_of_uploads(asked: Asked) -> Answer | None:
    """AWS without s3:ListBucketMultipartUploads, which many published policies leave out."""
    is_asked = asked.method == "GET" and "uploads" in asked.query
    return refusal(403, "AccessDenied", "Access Denied") if is_asked else None


def answers_with_objects(asked: Asked) -> Answer | None:
    """A server that overlooks `?uploads` and lists the first thousand objects."""
    is_asked = asked.method == "GET" and "uploads" in asked.query
    return Answer(200, b"<ListBucketResult><IsTruncated>true</IsTruncated></ListBucketResult>") if is_asked else None


def refuses_conditions_on_parts(asked: Asked) -> Answer | None:
    """Takes `If-None-Match` with a whole object, and not where an upload in parts is completed."""
    text = "A header you provided implies functionality that is not implemented"
    is_refused = asked.method == "POST" and "if-none-match" in asked.headers
    return refusal(501, "NotImplemented", text) if is_refused else None


def wants_bucket_in_host(asked: Asked) -> Answer | None:
    """Alibaba Cloud OSS; Tencent and Huawei say the same in other words."""
    text = "Please use virtual hosted style to access."
    return None if asked.is_host_style else refusal(403, "SecondLevelDomainForbidden", text)


def wants_encryption_header(asked: Asked) -> Answer | None:
    """AWS with a bucket policy that denies uploads without `x-amz-server-side-encryption`."""
    is_new = (asked.method == "PUT" and "partNumber" not in asked.query) or "uploads" in asked.query
    is_denied = is_new and "x-amz-server-side-encryption" not in asked.headers
    return refusal(403, "AccessDenied", "with an explicit deny in a resource-based policy") if is_denied else None


def blocks_customer_keys(asked: Asked) -> Answer | None:
    """AWS since April 2026, unless the bucket allows SSE-C."""
    is_new = asked.method in {"PUT", "POST"} and "x-amz-server-side-encryption-customer-algorithm" in asked.headers
    return refusal(403, "AccessDenied", "Access Denied") if is_new else None


def knows_no_region_of_aws(asked: Asked) -> Answer | None:
    """Cloudflare R2, which takes `auto`, `us-east-1` and names of its own."""
    is_known = "/us-east-1/s3/" in asked.headers.get("authorization", "")
    return None if is_known else refusal(400, "InvalidRegionName", "The region name 'eu-central-1' is not valid.")


def keeps_versions(*rules: str, status: str = "Enabled") -> Habit:
    """Return the habit of a bucket with versions, as all of Backblaze B2 are. `rules`: of its lifecycle, as XML."""

    def habit(asked: Asked) -> Answer | None:
        if asked.method == "GET" and "versioning" in asked.query:
            return _document("VersioningConfiguration", f"<Status>{status}</Status>")
        if asked.method == "GET" and "lifecycle" in asked.query:
            missing = refusal(404, "NoSuchLifecycleConfiguration", "The lifecycle configuration does not exist")
            found = _document("LifecycleConfiguration", *(f"<Rule>{rule}</Rule>" for rule in rules))
            return found if rules else missing
        return None

    return habit


def deletes_no_versions(asked: Asked) -> Answer | None:
    """AWS with versions, and a policy without s3:DeleteObjectVersion."""
    is_asked = asked.method == "DELETE" and "versionId" in asked.query
    return refusal(403, "AccessDenied", "Access Denied") if is_asked else None


def locks_by_rule(server: ParticularS3, *, prefix: str = "") -> Habit:
    """Return the habit of Cloudflare R2 with a bucket lock: what is there stays, whatever the request's condition."""

    def is_locked(asked: Asked) -> bool:
        changes = asked.method in {"PUT", "DELETE"} and "uploadId" not in asked.query
        return changes and asked.key in server.objects and asked.key.startswith(prefix)

    return refuses(is_locked, 403, "ObjectLockedByBucketPolicy", "The object is locked by the bucket policy.")


class ParticularS3:
    """Has one bucket, `backups`, whose objects are in `objects` with what they were made with."""

    def __init__(self, *habits: Habit) -> None:
        self.habits = list(habits)
        self.requests: list[Asked] = []
        self.objects: dict[str, tuple[bytes, Mapping[str, str]]] = {}
        self.uploads: dict[str, tuple[Asked, dict[int, bytes]]] = {}
        self.heeds_conditions_on_parts = True
        """Whether completing an upload in parts heeds `If-None-Match`; putting a whole object always does."""
        self.names_versions = False
        """Whether a put is answered with the version that it made."""
        self._mutex = threading.Lock()

    def answer(self, asked: Asked) -> Answer:
        with self._mutex:
            self.requests.append(asked)
        for habit in self.habits:
            answer = habit(asked)
            if answer is not None:
                return answer
        with self._mutex:
            if not asked.key:
                return self._about_bucket(asked)
            return self._about_upload(asked) if {"uploads", "uploadId"} & asked.query.keys() else self._about(asked)

    def _about_bucket(self, asked: Asked) -> Answer:
        if "uploads" in asked.query:
            entry = f"<Initiated>{time.strftime(_TIME, time.gmtime())}</Initiated>"
            entries = [
                f"<Upload><Key>{escape(begun.key)}</Key><UploadId>{name}</UploadId>{entry}</Upload>"
                for name, (begun, _) in self.uploads.items()
            ]
            return _document("ListMultipartUploadsResult", *entries)
        if "object-lock" in asked.query:
            return refusal(404, "ObjectLockConfigurationNotFoundError", "there is none")
        prefix, delimiter = asked.query.get("prefix", ""), asked.query.get("delimiter", "\0")
        found = [key for key in sorted(self.objects) if key.startswith(prefix)]
        names = {key: key[len(prefix) :].partition(delimiter) for key in found}
        about = f"<LastModified>{time.strftime(_TIME, time.gmtime())}</LastModified>"
        contents = [
            f"<Contents><Key>{quote(key)}</Key><Size>{len(self.objects[key][0])}</Size>{about}</Contents>"
            for key, (_, slash, _) in names.items()
            if not slash
        ]
        folders = sorted({f"{prefix}{name}/" for name, slash, _ in names.values() if slash})
        prefixes = [f"<CommonPrefixes><Prefix>{quote(name)}</Prefix></CommonPrefixes>" for name in folders]
        return _document("ListBucketResult", "<EncodingType>url</EncodingType>", *contents, *prefixes)

    def _about_upload(self, asked: Asked) -> Answer:
        if "uploads" in asked.query:
            name = f"upload-{len(self.requests)}"
            self.uploads[name] = asked, {}
            return _document("InitiateMultipartUploadResult", f"<UploadId>{name}</UploadId>")
        name = asked.query["uploadId"]
        if name not in self.uploads:
            return refusal(404, "NoSuchUpload", "The specified upload does not exist.")
        begun, parts = self.uploads[name]
        if asked.method == "PUT":
            parts[int(asked.query["partNumber"])] = asked.body
            return Answer(200, headers={"ETag": _etag(asked.body)})
        if asked.method == "POST" and self.heeds_conditions_on_parts and self._is_taken(asked):
            return _TAKEN
        del self.uploads[name]
        if asked.method == "DELETE":
            return Answer(204)
        self.objects[asked.key] = b"".join(parts[number] for number in sorted(parts)), begun.headers
        return _document("CompleteMultipartUploadResult")

    def _about(self, asked: Asked) -> Answer:
        if asked.method == "DELETE":
            self.objects.pop(asked.key, None)
            return Answer(204)
        if asked.method == "PUT":
            if self._is_taken(asked):
                return _TAKEN
            self.objects[asked.key] = asked.body, asked.headers
            version = {"x-amz-version-id": f"v{len(self.requests)}"} if self.names_versions else {}
            return Answer(200, headers={"ETag": _etag(asked.body), **version})
        if asked.key not in self.objects:
            return refusal(404, "NoSuchKey", "The specified key does not exist.")
        body, made_with = self.objects[asked.key]
        metadata = {name: value for name, value in made_with.items() if name.startswith("x-amz-meta-")}
        return Answer(200, body, {"ETag": _etag(body), "Last-Modified": formatdate(usegmt=True), **metadata})

    def _is_taken(self, asked: Asked) -> bool:
        return "if-none-match" in asked.headers and asked.key in self.objects


_TAKEN = refusal(412, "PreconditionFailed", "At least one of the pre-conditions you specified did not hold")


def _etag(body: bytes) -> str:
    return f'"{hashlib.md5(body, usedforsecurity=False).hexdigest()}"'


def _document(name: str, *elements: str) -> Answer:
    return Answer(200, f"<{name}><IsTruncated>false</IsTruncated>{''.join(elements)}</{name}>".encode())


def server_tls(directory: Path) -> tuple[ssl.SSLContext, Path]:
    """Return what `serving` needs to speak TLS, and the CA that signed it."""
    tls = authority_in(directory).issue("store")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tls.certificate, tls.key)
    return context, tls.ca


@contextmanager
def serving(store: ParticularS3, *, tls: ssl.SSLContext | None = None) -> Iterator[int]:
    """Serve the store on loopback, and lend its port."""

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
            answer = store.answer(Asked(self.command, host, url.path, query, headers, body))
            self.send_response_only(answer.status)
            for name, value in {"Date": formatdate(usegmt=True), **answer.headers}.items():
                self.send_header(name, value)
            self.send_header("Content-Length", str(len(answer.body)))
            self.end_headers()
            self.wfile.write(b"" if self.command == "HEAD" else answer.body)

    class Server(ThreadingHTTPServer):
        daemon_threads = True

        def handle_error(self, request: object, client_address: object) -> None:
            """A client that goes away is what some tests are about."""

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
