"""Create boto3 sessions and clients that work with both old and new S3 implementations.

etcd-dr computes its own checksums, so botocore adds one only if S3 requires it. Since version 1.36, botocore sends
checksum trailers by default, which older stores reject or even save as part of the object.

Clients do not retry requests. `S3Bucket.call` handles retries.
"""

from __future__ import annotations

import os
import shlex
import ssl
from contextlib import suppress
from datetime import datetime
from email.utils import parsedate_to_datetime
from pathlib import Path
from typing import Any
from xml.etree import ElementTree as ET

import boto3
import botocore.session
from botocore.client import Config
from botocore.credentials import CredentialResolver
from botocore.handlers import validate_bucket_name
from botocore.loaders import Loader
from botocore.utils import parse_timestamp

from etcd_dr import __version__
from etcd_dr.adapters.stores.s3.credentials import FileCredentials, uses_files
from etcd_dr.adapters.stores.s3.transport import configure_transport
from etcd_dr.config.stores import S3Section
from etcd_dr.errors import ConfigError
from etcd_dr.hints import ShellCommand, hint

REGION_OF_OTHER_STORES = "us-east-1"
"""What a signature names where nothing is configured; stores other than AWS mostly do not look at it."""


class Descriptions(Loader):  # type: ignore[misc]  # botocore carries no types
    """botocore's descriptions of services; to say which there are, its own way opens the folders of all 400."""

    def list_available_services(self, type_name: str) -> list[str]:  # noqa: ARG002 - S3 and STS have every type
        return [service.name for place in self.search_paths for service in Path(place).glob("*/")]


_DESCRIPTIONS = Descriptions()
"""For all buckets of this process: that of S3 takes a dozen megabytes, and as long to read as many requests."""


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
    configure_transport(client, section)
    return client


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
