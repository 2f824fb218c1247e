"""The settings of one store, which has exactly one store type."""

from __future__ import annotations

from datetime import timedelta
from pathlib import Path
from typing import Self, get_args

from pydantic import Field, model_validator

from etcd_dr.config.fields import STRAY_CHARACTERS, Prefix, Section, StoreTypeSection
from etcd_dr.config.stores.azure import AzureSection
from etcd_dr.config.stores.directory import DirectorySection
from etcd_dr.config.stores.gcs import GcsSection
from etcd_dr.config.stores.s3 import S3Section
from etcd_dr.domain.layout import FORMAT_VERSION, is_cluster_name

COMMAND_LINE_STORE_NAME = "command-line"
"""The name of a store that is specified by a path or URL instead of in the configuration file."""


class StoreSection(Section):
    """A snapshot store. Specify exactly one of `s3`, `azure`, `gcs` or `directory`."""

    name: str = Field(pattern=r"^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$")
    """Name by which clusters refer to the store."""
    prefix: Prefix = ""
    """Prefix for all objects that etcd-dr writes."""
    s3: S3Section | None = None
    azure: AzureSection | None = None
    gcs: GcsSection | None = None
    directory: DirectorySection | None = None

    @classmethod
    def kinds(cls) -> tuple[str, ...]:
        return tuple(field for field in cls.model_fields if field not in ("name", "prefix"))

    @property
    def kind(self) -> str:
        return next(kind for kind in self.kinds() if getattr(self, kind) is not None)

    @property
    def settings(self) -> StoreTypeSection:
        settings: StoreTypeSection = getattr(self, self.kind)
        return settings

    @model_validator(mode="after")
    def _require_one_type(self) -> Self:
        if sum(getattr(self, kind) is not None for kind in self.kinds()) != 1:
            raise ValueError(f"specify exactly one of {', '.join(self.kinds())}")
        return self

    @property
    def note(self) -> str:
        """A warning if the store prefix starts or ends with whitespace or quotes, or an empty string if not.

        These characters are not removed automatically, because the corrected prefix would point to a different location
        that contains no snapshots.
        """
        if self.name == COMMAND_LINE_STORE_NAME or self.prefix == (stripped := self.prefix.strip(STRAY_CHARACTERS)):
            return ""
        return (
            f"the prefix of store {self.name} starts or ends with a space, a quotation mark or a line break, which "
            f"is included in the snapshot paths. If the store has no snapshots yet, change the prefix to {stripped!r}."
        )

    def url_with_settings(self, url: str) -> str:
        """Add the store's settings to a URL, so that it can be passed to `--store`.

        If the store was specified as a URL, all of its parameters are copied. If it is defined in the configuration
        file, only the connection settings are added.
        """
        return self.settings.url_with_settings(url, include_all=self.name == COMMAND_LINE_STORE_NAME)

    def with_max_timeout(self, limit: timedelta) -> Self:
        return self.model_copy(update={self.kind: self.settings.with_max_timeout(limit)})

    def split_cluster_folder(self) -> tuple[StoreSection, str] | None:
        """Split a cluster folder's location into the parent store and the cluster name.

        Accepts locations such as `s3://bucket/prefix/v1/prod/`, optionally followed by `snapshots/...`. Returns None
        for any other location. Only the path is checked, so the caller must verify the result against the store's
        contents.
        """
        path = self.prefix if self.directory is None else str(self.directory.path)
        parts = path.split("/")
        for index in range(len(parts) - 2, -1, -1):
            parent_parts = parts[:index]
            (version, name, *child_parts) = parts[index:]
            if version == FORMAT_VERSION and is_cluster_name(name) and child_parts[:1] in ([], ["snapshots"]):
                root = "/".join(parent_parts)
                if self.directory is None:
                    return self.model_copy(update={"prefix": root}), name
                directory = self.directory.model_copy(update={"path": Path(root or "/")})
                return self.model_copy(update={"directory": directory}), name
        return None


def _section_type(kind: str) -> type[StoreTypeSection]:
    section_type: type[StoreTypeSection] = get_args(StoreSection.model_fields[kind].annotation)[0]
    return section_type


STORE_TYPES = tuple(map(_section_type, sorted(StoreSection.kinds())))
"""The settings class of each store type, in the order in which error messages list them."""
