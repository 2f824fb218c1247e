"""The kit.json file of a break-glass kit."""

from __future__ import annotations

from typing import Literal, Self

from etcd_dr.documents.base import DocumentOf, JsonDocument, only_with_copies
from etcd_dr.domain.readiness.kit import KitArchive, KitFacts, KitStore


class KitArchiveDocument(DocumentOf[KitArchive]):
    name: str
    unpacked_bytes: int


class KitStoreDocument(JsonDocument):
    name: str
    url: str
    credentials: str
    files: list[str]

    @classmethod
    def of(cls, store: KitStore) -> Self:
        files = [file.path for file in store.files]
        return cls(name=store.name, url=store.url, credentials=store.credentials, files=files)


class KitMetadataDocument(JsonDocument):
    """The contents of kit.json, which describes the cluster at the time the kit was created."""

    version: Literal[1] = 1
    cluster: str
    store: str
    made_at: str
    """An ISO 8601 timestamp. Unlike timestamps in command output, it has a numeric UTC offset instead of `Z`."""
    tool_version: str
    server_version: str | None
    snapshot_id: str | None
    recipients: tuple[str, ...]
    peer_urls: list[str]
    archive: KitArchiveDocument | None
    stores: tuple[KitStoreDocument, ...] = only_with_copies()
    """All stores, if the cluster has copies."""

    @classmethod
    def of(cls, kit: KitFacts) -> Self:
        return cls(
            cluster=kit.cluster,
            store=kit.store_url,
            made_at=kit.created_at.isoformat(),
            tool_version=kit.tool_version,
            server_version=kit.server_version,
            snapshot_id=kit.snapshot_id,
            recipients=kit.recipients,
            peer_urls=[url for member in kit.topology for url in member.peer_urls],
            archive=KitArchiveDocument.of(kit.archive) if kit.archive is not None else None,
            stores=tuple(map(KitStoreDocument.of, kit.redundant_stores)),
        )
