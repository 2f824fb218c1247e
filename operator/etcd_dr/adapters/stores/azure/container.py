"""Low-level access to a container, with current credentials and error translation. Keys are not validated here."""

from __future__ import annotations

import logging
import threading
import uuid
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from datetime import timedelta
from email.utils import parsedate_to_datetime
from typing import TYPE_CHECKING, Any
from urllib.parse import quote

from azure.core.credentials import AzureNamedKeyCredential, AzureSasCredential
from azure.core.exceptions import ClientAuthenticationError
from azure.storage.blob import BlobClient, BlobProperties, BlobServiceClient, ContainerClient, generate_blob_sas
from requests import Session

from etcd_dr.adapters.stores.azure.credentials import AccountAccess, identity_files, select_access
from etcd_dr.adapters.stores.azure.failures import DELEGATE, SDK_ERRORS, translate_error
from etcd_dr.adapters.stores.azure.immutability import lock_options
from etcd_dr.adapters.stores.azure.retries import BlobRetryPolicy
from etcd_dr.adapters.stores.ca_bundle import read_ca_bundle
from etcd_dr.adapters.stores.credential_files import FileVersions, file_versions
from etcd_dr.adapters.stores.errors import object_exists_error
from etcd_dr.adapters.stores.http_transport import StoreHttpAdapter
from etcd_dr.config.stores.azure import AzureSection
from etcd_dr.errors import ObjectExists, ObjectLocked, ObjectMissing, StoreDenied, StoreError
from etcd_dr.ports.context import Context
from etcd_dr.ports.object_store import PresignedUrl, StoreEntry

if TYPE_CHECKING:
    from azure.identity import DefaultAzureCredential

API_VERSION = "2025-11-05"
"""The version of the REST API. The SDK's default can be newer than the versions that a region or Azurite accepts."""
_WRITE_ID = "etcddrwrite"
_CLOCK_SKEW = timedelta(minutes=15)
_SERVER_CLOCK_SKEW = timedelta(minutes=1)

# These libraries log the failures that they also raise, and the messages can contain URLs with a SAS signature.
for _name in ("azure", "msal"):
    logging.getLogger(_name).addHandler(logging.NullHandler())
    logging.getLogger(_name).propagate = False


def is_directory(blob: BlobProperties) -> bool:
    """Return whether a blob represents a directory in a hierarchical namespace."""
    metadata = {name.lower(): value for name, value in (blob.metadata or {}).items()}
    return not blob.size and metadata.get("hdi_isfolder") == "true"


class BlobContainer:
    """A thread-safe client for one container."""

    def __init__(self, section: AzureSection, context: Context) -> None:
        self.section = section
        self.context = context
        self._http = StoreHttpAdapter(section.ca_file)
        self.current_access = select_access(section, context.events)
        self._session = self._http.attach(Session())
        self._mutex = threading.Lock()
        self._identity: DefaultAzureCredential | None = None
        self._identity_versions: FileVersions = []
        self._connection: tuple[AccountAccess, BlobServiceClient] | None = None

    def url(self, key: str = "") -> str:
        return f"az://{self.section.container}/{key}"

    @contextmanager
    def client(self, action: str, key: str = "") -> Iterator[ContainerClient]:
        """Yield the SDK's container client, and translate its errors."""
        with self._service(action, key) as service:
            yield service.get_container_client(self.section.container)

    @contextmanager
    def blob(self, action: str, key: str) -> Iterator[BlobClient]:
        """Yield the SDK's client for one blob, and translate its errors."""
        with self._service(action, key) as service:
            yield service.get_blob_client(self.section.container, key)

    def lock_options(self) -> dict[str, Any]:
        return lock_options(self.section, self.context.clock.now())

    def properties(self, key: str) -> BlobProperties:
        with self.blob("read", key) as blob:
            return blob.get_blob_properties()

    def require_file(self, key: str, properties: BlobProperties) -> BlobProperties:
        if is_directory(properties):
            raise ObjectMissing("the key refers to a directory, not to an object", subject=self.url(key))
        return properties

    def create(self, key: str, body: bytes, **options: Any) -> StoreEntry:
        """Create a blob with one request, or raise ObjectExists."""

        def upload(blob: BlobClient, metadata: dict[str, str]) -> Mapping[str, Any]:
            return blob.upload_blob(body, overwrite=False, metadata=metadata, validate_content=True, **options)

        return self.create_with(key, upload, size_bytes=len(body))

    def create_with(
        self, key: str, send: Callable[[BlobClient, dict[str, str]], Mapping[str, Any]], *, size_bytes: int
    ) -> StoreEntry:
        """Call `send`, which must make a create-only request with the given metadata.

        If a response is lost, the SDK's retry conflicts with the blob that the first attempt created. A random ID in
        the metadata distinguishes that blob from another writer's blob.
        """
        write_id = uuid.uuid4().hex
        try:
            with self.blob("create", key) as blob:
                return StoreEntry(key, size_bytes, send(blob, {_WRITE_ID: write_id})["last_modified"])
        except StoreError as error:
            code = error.context.get("code")
            is_conflict = isinstance(error, ObjectExists | ObjectLocked)
            if not is_conflict and code not in ("InvalidBlockList", "UnauthorizedBlobOverwrite"):
                raise
            try:
                existing = self.properties(key)
            except (ObjectMissing, StoreDenied):
                raise error from None
            if existing.metadata.get(_WRITE_ID) != write_id:
                raise object_exists_error(self.url(key)) from error
            return StoreEntry(key, existing.size, existing.last_modified)

    def delete(self, key: str, **conditions: Any) -> None:
        with suppress(ObjectMissing), self.blob("delete", key) as blob:
            blob.delete_blob(**conditions)

    def discard_blocks(self, key: str) -> None:
        """Discard the uncommitted blocks of a blob, unless the blob has been committed.

        Azure has no abort operation, and Delete Blob also deletes committed blobs. The deletion is therefore limited to
        a blob that was last modified before the service reported it as missing, which is not true of any committed
        blob. `If-None-Match: *` is not a safe alternative, because Azurite ignores it for deletions.
        """
        responses: list[Any] = []
        with suppress(ObjectMissing), self.blob("read", key) as blob:
            blob.get_blob_properties(raw_response_hook=responses.append)
            return
        if missing_at := responses and responses[-1].http_response.headers.get("Date"):
            with suppress(ObjectExists):
                self.delete(key, if_unmodified_since=parsedate_to_datetime(missing_at) - _SERVER_CLOCK_SKEW)

    def presign(self, key: str, *, seconds: int) -> PresignedUrl:
        access = self.current_access()
        now = self.context.clock.now()
        expiry = now + timedelta(seconds=seconds)
        delegation_key = None
        if access.uses_identity:
            with self._service(DELEGATE, key) as service:
                delegation_key = service.get_user_delegation_key(now - _CLOCK_SKEW, expiry)
        elif not access.key:
            raise StoreError(
                "cannot create a download URL from a SAS token, because the token also grants access to other objects",
                subject=self.url(key),
                next_step="To let fetch Jobs download snapshots, use an identity or an account key.",
            )
        token = generate_blob_sas(
            access.account,
            self.section.container,
            key,
            account_key=access.key or None,
            user_delegation_key=delegation_key,
            permission="r",
            expiry=expiry,
            protocol="https" if access.endpoint.startswith("https://") else None,
        )
        url = f"{access.endpoint}/{self.section.container}/{quote(key)}?{token}"
        return PresignedUrl(url, read_ca_bundle(self._http.ca_file))

    def close(self) -> None:
        with self._mutex:
            self._session.close()
            if self._identity is not None:
                self._identity.close()
            self._identity = None
            self._connection = None

    @contextmanager
    def _service(self, action: str, key: str) -> Iterator[BlobServiceClient]:
        access = self.current_access()
        was_cancelled = self.context.cancellation.is_cancelled
        try:
            with self._mutex:
                service = self._current_service(access)
            yield service
        except SDK_ERRORS as error:
            failure = translate_error(error, access, section=self.section, key=key, action=action)
            if failure.retryable and not was_cancelled:  # Cleanup that starts after cancellation expects a StoreError.
                self.context.raise_if_cancelled()
            raise failure from None  # The SDK's error can contain a SAS signature.

    def _current_service(self, access: AccountAccess) -> BlobServiceClient:
        versions = file_versions(identity_files()) if access.uses_identity else []
        if self._connection is None or self._connection[0] != access:
            self._connection = (access, self._build_service(access))
        elif versions != self._identity_versions and all(versions):
            with suppress(*SDK_ERRORS):  # While a certificate is invalid, the previous one remains in use.
                self._connection = (access, self._build_service(access))
        self._identity_versions = versions
        return self._connection[1]

    def _build_service(self, access: AccountAccess) -> BlobServiceClient:
        return BlobServiceClient(
            access.endpoint,
            self._build_credential(access),
            api_version=API_VERSION,
            retry_policy=BlobRetryPolicy(self.section, self.context),
            session=self._session,
            session_owner=False,
            permit_redirects=False,
            max_single_get_size=self.section.block_size_bytes,
        )

    def _build_credential(
        self, access: AccountAccess
    ) -> AzureNamedKeyCredential | AzureSasCredential | DefaultAzureCredential:
        if access.key:
            return AzureNamedKeyCredential(access.account, access.key)
        if access.sas_token:
            return AzureSasCredential(access.sas_token)
        from azure.identity import DefaultAzureCredential  # noqa: PLC0415 - Only identities need MSAL.

        try:
            self._identity = DefaultAzureCredential(
                session=self._session,
                session_owner=False,
                connection_timeout=self.section.connect_timeout.total_seconds(),
                read_timeout=min(self.section.read_timeout, self.section.call_timeout).total_seconds(),
            )
        except ValueError as error:  # A variable such as AZURE_TENANT_ID is invalid.
            raise ClientAuthenticationError(str(error)) from error
        return self._identity
