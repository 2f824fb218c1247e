"""boto3 clients as the configuration has them, fit for old and new servers alike, with keys that follow their files.

Connections end when nothing moves any more, and never because a line is slow:
- Python has one timeout for all the bytes of a `sendall`, and urllib3 makes it the one for connecting: a part of 8 MiB
  would have to leave within five seconds. Here each piece that the kernel takes begins a new silence.
- What the kernel took has not arrived yet. Megabytes may wait in the socket's buffer, for minutes on a slow line, while
  the store cannot answer. As long as that buffer empties, there is no silence either.
- A proxy has buffers, too, which cannot be seen from here. So the answer may take as long as the request took to leave.
- botocore trusts the authorities that the package certifi brings. Where those do not know a certificate, this machine's
  are asked as well (OpenSSL's, so SSL_CERT_FILE and SSL_CERT_DIR count); reading them always would cost every command.

Clients and their keys:
- Checksums are ours, per object and part, so botocore is told to add its own only where S3 requires one: its default
  since 1.36 sends trailers that older stores refuse or, worse, store as part of the object.
- A client tries each request once, over these connections; when to try again is decided above it
  (`S3Bucket.call`).
- Credential files are looked at (stat) for every request that is signed, and read again when they have changed, so that
  a rotated Secret needs no restart. A Kubernetes Secret changes by one symbolic link for all its files, so values of
  two generations are never mixed: they are read, and read once more if anything moved meanwhile.
- A file that vanishes or is half written later on is not an outage: the last good values are used, and when they are
  no longer good the store says so. At the beginning it is a ConfigError.
"""

from __future__ import annotations

import configparser
import fcntl
import http.client
import os
import re
import shlex
import socket
import ssl
import sys
import termios
import threading
import time
from contextlib import suppress
from datetime import datetime
from email.utils import parsedate_to_datetime
from pathlib import Path
from typing import Any
from xml.etree import ElementTree as ET

import boto3
import botocore.session
from botocore.awsrequest import (
    AWSHTTPConnection,
    AWSHTTPConnectionPool,
    AWSHTTPSConnection,
    AWSHTTPSConnectionPool,
)
from botocore.client import Config
from botocore.credentials import CredentialResolver, Credentials, ReadOnlyCredentials
from botocore.handlers import validate_bucket_name
from botocore.httpsession import ProxyConfiguration
from botocore.loaders import Loader
from botocore.utils import parse_timestamp

from etcd_dr import __version__
from etcd_dr.adapters.connections import proxy_for
from etcd_dr.config.stores import S3Section
from etcd_dr.domain.text import as_utf8
from etcd_dr.errors import ConfigError
from etcd_dr.hints import ShellCommand, hint

_ACCESS_NAMES = ("aws_access_key_id", "access_key_id", "accesskey", "access_key")
_SECRET_NAMES = ("aws_secret_access_key", "secret_access_key", "secretkey", "secret_key")
_TOKEN_NAMES = ("aws_session_token", "session_token", "aws_security_token")
_QUOTED_VALUE = re.compile(r"""(["'])(.*?)\1\s*(?:[#;].*)?""")
_COMMENT = re.compile(r"\s[#;].*|^[#;](?:\s.*)?$")
_READS_UNTIL_QUIET = 3
_Stamp = list[tuple[int, ...]]
_Keys = tuple[str, str, str | None]
"""One consistent set of access key, secret key and token; never printed."""
REGION_OF_OTHER_STORES = "us-east-1"
"""What a signature names where nothing is configured; stores other than AWS mostly do not look at it."""


class PatientConnection(http.client.HTTPConnection):
    """Stands between urllib3's connections and the standard library's. `sock` is None before the first byte."""

    silence_seconds: float
    _sending_seconds = 0.0

    def send(self, data: Any) -> None:
        if not isinstance(data, bytes | bytearray | memoryview):
            super().send(data)
            return
        if self.sock is None:
            self.connect()
        self.sock.settimeout(self.silence_seconds)
        begun = time.monotonic()
        left = memoryview(data).cast("B")
        while left:
            waiting = _waiting_bytes(self.sock)
            try:
                left = left[self.sock.send(left) :]
            except TimeoutError:
                if _waiting_bytes(self.sock) == waiting:
                    raise
        self._sending_seconds += time.monotonic() - begun

    def getresponse(self) -> http.client.HTTPResponse:
        self.sock.settimeout(max(self.sock.gettimeout() or 0.0, self._sending_seconds))
        self._sending_seconds = 0.0
        while True:
            waiting = _waiting_bytes(self.sock)
            try:
                return super().getresponse()
            except TimeoutError:  # nothing of an answer was read, so it can be waited for anew
                if _waiting_bytes(self.sock) == waiting:
                    raise


class TrustingConnection:
    """Stands before urllib3's connection over TLS."""

    ssl_context: ssl.SSLContext

    def connect(self) -> None:
        try:
            super().connect()  # type: ignore[misc]  # of the connection that this is mixed into
        except ssl.SSLCertVerificationError:
            self.ssl_context.load_default_certs()  # shared by all connections, so once is enough
            super().connect()  # type: ignore[misc]


def _waiting_bytes(connected: socket.socket) -> int:
    """Return how many bytes the other side has not acknowledged (tcp(7), SIOCOUTQ); 0 where the system does not say."""
    count = bytearray(4)
    try:
        fcntl.ioctl(connected, termios.TIOCOUTQ, count)
    except OSError:
        return 0
    return int.from_bytes(count, sys.byteorder)


def connection_pools(*, silence_seconds: float, trusts_system: bool) -> dict[str, type]:
    """Return, for each scheme, the pool of connections that botocore's session is to use."""

    def pool(kind: type, *connection: type) -> type:
        ours = type("Connection", (*connection, PatientConnection), {"silence_seconds": silence_seconds})
        return type(kind.__name__, (kind,), {"ConnectionCls": ours})

    trusting = (TrustingConnection,) if trusts_system else ()
    return {
        "http": pool(AWSHTTPConnectionPool, AWSHTTPConnection),
        "https": pool(AWSHTTPSConnectionPool, *trusting, AWSHTTPSConnection),
    }


class FileCredentials(Credentials):  # type: ignore[misc]  # botocore carries no types
    """Credentials for botocore's signer, which asks `get_frozen_credentials` once per request.

    It is also the only provider in botocore's chain: a file that was named must never lose against the environment.
    """

    METHOD = CANONICAL_NAME = "etcd-dr-files"

    def __init__(self, section: S3Section) -> None:
        self._section = section
        self._mutex = threading.Lock()
        self._stamp, keys = _read_when_quiet(section)
        super().__init__(*keys, method=self.METHOD)

    def load(self) -> FileCredentials:
        return self

    def get_frozen_credentials(self) -> ReadOnlyCredentials:
        with self._mutex:
            self._follow_files()
            return super().get_frozen_credentials()

    def _follow_files(self) -> None:
        try:
            if _stamp(self._section) == self._stamp:
                return
            self._stamp, keys = _read_when_quiet(self._section)
        except (OSError, ConfigError):
            return
        self.access_key, self.secret_key, self.token = keys
        self._normalize()


def _stamp(section: S3Section) -> _Stamp:
    facts = [path.stat() for path in section.credential_paths]
    return [(f.st_dev, f.st_ino, f.st_mtime_ns, f.st_size) for f in facts]


def _read_when_quiet(section: S3Section) -> tuple[_Stamp, _Keys]:
    try:
        for _ in range(_READS_UNTIL_QUIET):
            before = _stamp(section)
            keys = _read(section)
            if _stamp(section) == before:
                break
    except (OSError, UnicodeDecodeError) as error:
        reason = error.strerror if isinstance(error, OSError) else "the file is not UTF-8 text"
        paths = [str(path) for path in section.credential_paths]
        raise ConfigError(
            f"cannot read the S3 credentials: {reason}",
            subject=", ".join(paths),
            next_step=hint(
                "Check that the Secret is mounted and readable:",
                ShellCommand(f"ls -lL {shlex.join(paths)}"),
                "If you are running outside the pod, set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY instead.",
            ),
        ) from error
    return before, keys


def _read(section: S3Section) -> _Keys:
    path = section.credentials_file
    if path is None:
        access, secret, *token = [_one_value(file) for file in section.credential_paths]
        return access, secret, token[0] if token else None
    profile = section.profile or "default"
    values = _values(path, profile)
    found = [
        next((values[name] for name in names if values.get(name)), None)
        for names in (_ACCESS_NAMES, _SECRET_NAMES, _TOKEN_NAMES)
    ]
    if not found[0] or not found[1]:
        raise ConfigError(
            f"the credentials file has no access key or no secret key for profile {profile!r}",
            subject=str(path),
            next_step="Add the lines `aws_access_key_id = …` and `aws_secret_access_key = …`, either under "
            f"[{profile}] or outside any section.",
        )
    if re.search(r"[\s#;]", found[0]):
        raise ConfigError(
            f"the access key in profile {profile!r} contains whitespace or a comment character",
            subject=str(path),
            next_step="Put only the access key after the equals sign, and move any comment to a separate line.",
        )
    return found[0], found[1], found[2]


def _one_value(path: Path) -> str:
    value = as_utf8(path.read_bytes()).decode().strip().strip("\"'")
    if not value or any(character.isspace() for character in value):
        raise ConfigError(
            "the credential file must contain a single value without whitespace"
            if value
            else "the credential file is empty",
            subject=str(path),
            next_step=hint(
                "The file must contain exactly one value. To check the file size without printing the secret, run:",
                ShellCommand(f"wc -c {shlex.quote(str(path))}"),
            ),
        )
    return value


def _values(path: Path, profile: str) -> dict[str, str]:
    """Return the assignments of the profile, or of the part before any section when there is none of that name."""
    parser = configparser.RawConfigParser(default_section="\0", strict=False)
    # configparser would append an indented line to the previous value.
    lines = [re.sub(r"^\s*(export\s+)?", "", line) for line in as_utf8(path.read_bytes()).decode().splitlines()]
    try:
        parser.read_string("\n".join(["[\1]", *lines]))
    except configparser.Error as error:
        raise ConfigError(
            "invalid credentials file: expected the format of ~/.aws/credentials, or KEY=value lines",
            subject=str(path),
            next_step="Write the lines `aws_access_key_id = …` and `aws_secret_access_key = …` to the file.",
        ) from error
    chosen = profile if parser.has_section(profile) else "\1"
    return {name: _unquote(value) for name, value in parser.items(chosen)}


def _unquote(value: str) -> str:
    """Return a value without its quotes and trailing comment. As in a shell, a `#` inside a word is part of the word."""
    if quoted := _QUOTED_VALUE.fullmatch(value):
        return quoted[2]
    return _COMMENT.sub("", value).strip()


class Descriptions(Loader):  # type: ignore[misc]  # botocore carries no types
    """botocore's descriptions of services; to say which there are, its own way opens the folders of all 400."""

    def list_available_services(self, type_name: str) -> list[str]:  # noqa: ARG002 - S3 and STS have every type
        return [service.name for place in self.search_paths for service in Path(place).glob("*/")]


_DESCRIPTIONS = Descriptions()
"""For all buckets of this process: that of S3 takes a dozen megabytes, and as long to read as many requests."""


def uses_files(section: S3Section) -> bool:
    """Tell whether the keys are those of the files that the section names.

    A file that is there always counts. On another machine than the pod that they are mounted in there are none, and the
    keys of the environment are meant, where they are set.
    """
    is_there = any(path.exists() for path in section.credential_paths)
    return bool(section.credential_paths) and (is_there or "AWS_ACCESS_KEY_ID" not in os.environ)


def open_session(section: S3Section) -> Any:
    """Return what clients of one bucket share.

    botocore reads AWS_DEFAULT_REGION alone; pods and shells mostly have AWS_REGION, which AWS' other tools put first.
    """
    if uses_files(section):
        session = botocore.session.Session()
        session.register_component("credential_provider", CredentialResolver([FileCredentials(section)]))
    else:
        session = botocore.session.Session(profile=section.profile)
    if region := os.environ.get("AWS_REGION"):
        session.set_config_variable("region", region)
    session.register_component("data_loader", _DESCRIPTIONS)
    session.get_component("response_parser_factory").set_parser_defaults(timestamp_parser=parse_time)
    return boto3.Session(botocore_session=session)


def parse_time(text: Any) -> datetime:
    """Return a time of an answer. botocore's own way tries every format, and takes a third of the time of a listing."""
    with suppress(ValueError):
        if str(text).endswith("Z"):
            return datetime.fromisoformat(text)
        if str(text).endswith("GMT"):
            return parsedate_to_datetime(text)
    told: datetime = parse_timestamp(text)
    return told


def _read_contents(response_dict: dict[str, Any], customized_response_dict: dict[str, Any], **_rest: object) -> None:
    """Take the objects out of a page of a listing before botocore reads it: its own way takes six times as long.

    What is not as expected is left to it.
    """
    with suppress(ET.ParseError, TypeError, ValueError):
        page = ET.fromstring(response_dict["body"])  # noqa: S314 - as botocore does; expat bounds entities
        space = page.tag[: page.tag.find("}") + 1]
        contents, key, size, modified = (space + name for name in ("Contents", "Key", "Size", "LastModified"))
        found = [
            {
                "Key": each.findtext(key, ""),
                "Size": int(each.findtext(size, "")),
                "LastModified": parse_time(each.findtext(modified, "")),
            }
            for each in page.findall(contents)
        ]
        if found:
            page[:] = [each for each in page if each.tag != contents]
            response_dict["body"] = ET.tostring(page)
            customized_response_dict["Contents"] = found


def region_is_borrowed(session: Any, section: S3Section) -> bool:
    """Tell whether the region of an endpoint of one's own is that of the AWS environment: it may be
    meant for AWS alone."""
    return bool(section.endpoint) and not section.region and session.region_name not in (None, REGION_OF_OTHER_STORES)


def build_client(session: Any, section: S3Section, *, borrows_region: bool = True) -> Any:
    """Return a client of this session that tries each request once.

    The region is the section's, else that of the AWS environment, unless an endpoint of one's own is not to borrow it.
    Raises ConfigError for files that cannot be used, and whatever boto3 raises for the rest.
    """
    region = section.region or (session.region_name if borrows_region or not section.endpoint else None)
    # Where the bucket's name goes; for an endpoint of its own, botocore's `auto` always means the path.
    style = "path" if section.uses_path_style else "virtual" if section.endpoint else "auto"
    s3: dict[str, object] = {"addressing_style": style}
    if section.checksums != "none" and not (section.endpoint or "").startswith("http://"):
        # TLS and a checksum protect the body: hashing it a second time for the signature only costs CPU.
        s3["payload_signing_enabled"] = False
    client = session.client(
        "s3",
        region_name=region or (REGION_OF_OTHER_STORES if section.endpoint else None),
        endpoint_url=section.endpoint,
        verify=_checked_bundle(section.ca_file) if section.ca_file else None,
        config=Config(
            signature_version="s3v4",
            connect_timeout=section.connect_timeout.total_seconds(),
            read_timeout=section.read_timeout.total_seconds(),
            retries={"mode": "standard", "total_max_attempts": 1},  # bucket.py has the tries
            s3=s3,
            request_checksum_calculation="when_required",
            response_checksum_validation="when_required",
            max_pool_connections=section.upload_threads + 4,
            tcp_keepalive=True,
            # botocore would put its own together anew for each request, which takes a tenth of a small one.
            user_agent=f"etcd-dr/{__version__} boto3/{boto3.__version__}",
        ),
    )
    if ":" in section.bucket:  # TENANT:BUCKET of Ceph, which botocore takes for a mistake
        client.meta.events.unregister("before-parameter-build.s3", validate_bucket_name)
    client.meta.events.register("before-parse.s3.ListObjectsV2", _read_contents)
    _take_over_connections(client._endpoint.http_session, section)  # noqa: SLF001 - it has no public place
    return client


class _EnvironmentProxies(ProxyConfiguration):  # type: ignore[misc]  # botocore carries no types
    """The proxies of this process's environment, as botocore's session asks for them."""

    def proxy_url_for(self, url: str) -> str | None:
        return proxy_for(url)


def _take_over_connections(http: Any, section: S3Section) -> None:
    """Give botocore's session connections and rules for proxies of ours, for which it has no public place either."""
    pools = connection_pools(
        silence_seconds=section.read_timeout.total_seconds(),
        trusts_system=http._verify is True,  # noqa: SLF001 - else there is a bundle, ours or of the AWS environment
    )
    http._pool_classes_by_scheme.update(pools)  # noqa: SLF001
    http._proxy_config = _EnvironmentProxies()  # noqa: SLF001


def _checked_bundle(path: Path) -> str:
    try:
        ssl.create_default_context(cafile=str(path))
    except (OSError, ssl.SSLError) as error:
        raise ConfigError(
            f"cannot load the CA bundle: {error.strerror or error}",
            subject=str(path),
            next_step=hint(
                "The CA bundle must be in PEM format. Inspect the file:",
                ShellCommand(f"openssl x509 -in {shlex.quote(str(path))} -noout -subject -dates"),
            ),
        ) from error
    return str(path)
