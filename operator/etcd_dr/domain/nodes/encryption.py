"""Derives an EncryptionConfiguration from a file in a platform's own format."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from etcd_dr.domain.platforms import PLATFORM_PACKAGES, PlatformInterface


class EncryptionKeyFormat(PlatformInterface):
    """A platform that generates the EncryptionConfiguration implements this class in its `encryption` module."""

    implemented_in = "domain.{platform}.encryption"

    def derive_config(self, body: bytes, subject: str) -> Mapping[str, Any] | None:
        """Return the EncryptionConfiguration, or None if the file has another format.

        Raises ConfigError if the file has this format, but its keys cannot be read.
        """
        return None


def derive_encryption_config(body: bytes, subject: str) -> Mapping[str, Any] | None:
    """Try the format of every platform, because a file can be specified without a cluster."""
    for platform in PLATFORM_PACKAGES:
        document = EncryptionKeyFormat.for_platform(platform).derive_config(body, subject)
        if document is not None:
            return document
    return None
