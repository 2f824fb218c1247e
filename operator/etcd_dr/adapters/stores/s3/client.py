"""Create boto3 sessions and clients that work with both old and new S3 implementations.

Since version 1.36, botocore sends checksum trailers by default, which older stores reject or even save as part of the
object. etcd-dr computes its own checksums, and configures botocore to add a checksum only if S3 requires one.

The clients do not retry requests, because `S3Bucket.call` handles retries. They have no connection settings,
because `S3Transport` sends their requests.
"""

from __future__ import annotations

import os
from contextlib import suppress
from datetime import datetime
from email.utils import parsedate_to_datetime
from functools import partial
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
from etcd_dr.adapters.stores.ca_bundle import validate_ca_bundle
from etcd_dr.adapters.stores.s3.credential_chain import ChainCredentials
from etcd_dr.adapters.stores.s3.credentials import FileCredentials, uses_credential_files
from etcd_dr.config.stores.s3 import S3Section

DEFAULT_SIGNING_REGION = "us-east-1"
"""The region used to sign requests to a custom endpoint if no region is configured.

Most stores other than AWS ignore the region.
"""


class ServiceModelLoader(Loader):  # type: ignore[misc]  # botocore has no type annotations
    """A botocore model loader that lists the services without opening all 400 service directories."""

    def list_available_services(self, type_name: str) -> list[str]:
        return [service.name for directory in self.search_paths for service in Path(directory).glob("*/")]


_MODEL_LOADER = ServiceModelLoader()
"""The botocore model loader. All sessions share it, because the S3 model loads slowly and uses about 12 MB."""


def open_session(section: S3Section) -> Any:
    """Create a botocore session with the configured credentials."""
    credentials: FileCredentials | ChainCredentials
    if uses_credential_files(section):
        session = _new_session(profile=None)
        credentials = FileCredentials(section)
    else:
        session = _new_session(section.profile)
        default_region = DEFAULT_SIGNING_REGION if section.endpoint else None
        region = section.region or session.get_config_variable("region") or default_region
        credentials = ChainCredentials(partial(_new_session, section.profile), region=region)
    session.register_component("credential_provider", CredentialResolver([credentials]))
    return session


def _new_session(profile: str | None) -> Any:
    """Create a session that honors AWS_REGION, as other AWS tools do. botocore reads only AWS_DEFAULT_REGION."""
    session = botocore.session.Session(profile=profile)
    if region := os.environ.get("AWS_REGION"):
        session.set_config_variable("region", region)
    session.register_component("data_loader", _MODEL_LOADER)
    session.get_component("response_parser_factory").set_parser_defaults(timestamp_parser=parse_time)
    return session


def find_ca_bundle(session: Any, section: S3Section) -> str | None:
    """Return the path of the CA bundle, if any, with the same precedence as botocore."""
    if section.ca_file:
        return validate_ca_bundle(section.ca_file)
    # The `ca_bundle` variable covers AWS_CA_BUNDLE and the AWS profile.
    return session.get_config_variable("ca_bundle") or os.environ.get("REQUESTS_CA_BUNDLE") or None


def parse_time(text: Any) -> datetime:
    """Parse a timestamp from an S3 response.

    Common formats are parsed with the standard library, because botocore's parser would account for a third of the time
    needed to list a bucket.
    """
    with suppress(ValueError):
        if str(text).endswith("Z"):
            return datetime.fromisoformat(text)
        if str(text).endswith("GMT"):
            return parsedate_to_datetime(text)
    timestamp: datetime = parse_timestamp(text)
    return timestamp


def _parse_listing_contents(
    response_dict: dict[str, Any], customized_response_dict: dict[str, Any], **_kwargs: object
) -> None:
    """Parse the objects in a ListObjectsV2 response, six times faster than botocore does.

    This function is a botocore `before-parse` hook. It removes the parsed elements from the response body, so that
    botocore does not parse them again. A response with an unexpected format is left unchanged.
    """
    with suppress(ET.ParseError, TypeError, ValueError):
        page = ET.fromstring(response_dict["body"])  # noqa: S314 - botocore does the same; expat limits entities
        namespace = page.tag[: page.tag.find("}") + 1]
        contents, key, size, modified = (namespace + name for name in ("Contents", "Key", "Size", "LastModified"))
        objects = [
            {
                "Key": element.findtext(key, ""),
                "Size": int(element.findtext(size, "")),
                "LastModified": parse_time(element.findtext(modified, "")),
                "StorageClass": element.findtext(f"{namespace}StorageClass", "STANDARD"),
            }
            for element in page.findall(contents)
        ]
        if objects:
            page[:] = [element for element in page if element.tag != contents]
            response_dict["body"] = ET.tostring(page)
            customized_response_dict["Contents"] = objects


def is_region_inherited(session: Any, section: S3Section) -> bool:
    return bool(section.endpoint) and not section.region and session.region_name not in (None, DEFAULT_SIGNING_REGION)


def build_client(session: Any, section: S3Section, *, inherit_region: bool = True) -> Any:
    region = section.region or (session.region_name if inherit_region or not section.endpoint else None)
    s3: dict[str, object] = {"addressing_style": _addressing_style(section)}
    if section.checksums != "none" and not (section.endpoint or "").startswith("http://"):
        # TLS and the checksum already protect the body, so signing it would waste CPU time.
        s3["payload_signing_enabled"] = False
    client = session.client(
        "s3",
        region_name=region or (DEFAULT_SIGNING_REGION if section.endpoint else None),
        endpoint_url=section.endpoint,
        verify=True,  # Otherwise, botocore would reject an empty AWS_CA_BUNDLE even if `ca_file` is set.
        config=Config(
            signature_version="s3v4",
            retries={"mode": "standard", "total_max_attempts": 1},
            s3=s3,
            request_checksum_calculation="when_required",
            response_checksum_validation="when_required",
            # By default, botocore rebuilds this string each time, which takes 10% of a small request's time.
            user_agent=f"etcd-dr/{__version__} boto3/{boto3.__version__}",
        ),
    )
    if ":" in section.bucket:  # botocore rejects Ceph's TENANT:BUCKET syntax
        client.meta.events.unregister("before-parameter-build.s3", validate_bucket_name)
    client.meta.events.register("before-parse.s3.ListObjectsV2", _parse_listing_contents)
    return client


def _addressing_style(section: S3Section) -> str:
    if section.uses_path_style:
        return "path"
    # For a custom endpoint, botocore treats "auto" as "path".
    return "virtual" if section.endpoint else "auto"
