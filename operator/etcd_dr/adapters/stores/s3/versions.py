"""Find objects hidden by delete markers in a ListObjectVersions response."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator

from etcd_dr.adapters.stores.object_keys import is_valid_key
from etcd_dr.adapters.stores.s3.bucket import S3Response
from etcd_dr.domain.snapshots.hidden import HiddenObject


def parse_hidden_objects(pages: Iterable[S3Response]) -> Iterator[HiddenObject]:
    """Yield the objects that are hidden by delete markers, in key order.

    S3 lists the versions of each key newest first, and may split them across several pages. A key that has delete
    markers but no object versions is skipped.
    """
    newest_versions: dict[str, S3Response] = {}
    markers: defaultdict[str, list[S3Response]] = defaultdict(list)
    for page in pages:
        for version in page.get("Versions", ()):
            newest_versions.setdefault(version["Key"], version)
        for marker in page.get("DeleteMarkers", ()):
            markers[marker["Key"]].append(marker)

    for key in sorted(markers):
        version = newest_versions.get(key)
        if version is None or version.get("IsLatest") or not is_valid_key(key):
            continue
        # Skip markers that are older than the version. Timestamps may have a resolution of one second, so ties are
        # included. Removing an older marker by mistake is harmless.
        covering = [
            marker
            for marker in markers[key]
            if marker.get("IsLatest") or marker["LastModified"] >= version["LastModified"]
        ]
        if covering:
            yield HiddenObject(
                key=key,
                size_bytes=version["Size"],
                version_id=version["VersionId"],
                modified_at=version["LastModified"],
                hidden_at=min(marker["LastModified"] for marker in covering),
                marker_ids=tuple(marker["VersionId"] for marker in covering),
            )
