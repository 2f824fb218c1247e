"""Parsing of the `--store` argument.

`--store` accepts a directory, a URL or the name of a configured store. A directory that already contains snapshots
takes precedence over a configured store with the same name. If the argument is ambiguous, `resolve_store` records the
ambiguity in its result instead of guessing, and any attempt to open the store fails.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import quote

from pydantic import ValidationError

from etcd_dr.config.fields import STRAY_CHARACTERS, format_field_errors
from etcd_dr.config.stores.directory import DirectorySection, exists, expand_path, is_directory
from etcd_dr.config.stores.section import COMMAND_LINE_STORE_NAME, STORE_TYPES, StoreSection
from etcd_dr.domain.layout import FORMAT_VERSION

_SCHEME = re.compile(r"([A-Za-z][A-Za-z0-9+.-]*):")
_BUCKET_URL = re.compile(r"s3:|az://|gs://", re.IGNORECASE)
_BUCKET = re.compile(r"[a-z0-9][a-z0-9.-]{1,61}[a-z0-9](/.*)?")
_CONNECTION_STRING = re.compile(r"(^|;)(AccountKey|SharedAccessSignature)=")
_VARIABLE = re.compile(r"\$(\{\w+\}|\(\w+\)|[A-Z_]{2,})")


@dataclass(frozen=True, slots=True)
class ResolvedStore:
    """The result of parsing a store argument.

    If `ambiguity` is set, the store must not be opened, and `next_step` explains how to correct the argument.
    """

    section: StoreSection
    folder_of: tuple[StoreSection, str] | None = None
    """The parent store and the cluster name, if the specified path looks like a cluster's folder.

    This field is ignored if the path turns out to be a store with its own cluster folders.
    """
    ambiguity: str = ""
    next_step: str = ""
    note: str = ""


def resolve_store(text: str, *, configured_stores: Sequence[StoreSection] = ()) -> ResolvedStore:
    """Convert a directory path, a URL or the name of a configured store to store settings.

    This function checks local directories but makes no network requests. Raises ValueError if `text` is invalid.
    """
    location = text.strip(STRAY_CHARACTERS)
    if not location or "\0" in text:
        raise ValueError("the store name or URL is empty or invalid")
    if _CONNECTION_STRING.search(location):  # An error about a missing directory would print the key.
        raise ValueError(
            "a connection string is not a store URL; set AZURE_STORAGE_CONNECTION_STRING, and use az://CONTAINER/PREFIX"
        )
    scheme = _SCHEME.match(location)
    if scheme is None or (is_directory(location) and not _BUCKET_URL.match(location)):
        return _resolve_path(text, location, configured_stores=configured_stores)
    kind = scheme[1].lower()
    rest = location[scheme.end() :]
    section_type = next(
        (candidate for candidate in STORE_TYPES if candidate.url_example.startswith(f"{kind}://")), None
    )
    if section_type is not None and (kind == "file" or rest.startswith("//")):
        url = f"{kind}:{rest}"
        section = _inherit_settings(_validate_section(section_type.parse_url(url)), configured_stores=configured_stores)
        if section.directory is not None:
            return ResolvedStore(section, folder_of=_find_parent_store(section, is_url=True))
        return ResolvedStore(
            section,
            folder_of=section.split_cluster_folder(),
            note=_stripped_suffix_note(text, url) or _unexpanded_variable_note(location),
        )
    if suggestion := next(filter(None, (candidate.suggest_url(kind, rest) for candidate in STORE_TYPES)), ""):
        directory = f", or ./{location} if you meant the local directory" if is_directory(location) else ""
        raise ValueError(f"unsupported bucket URL format; use {suggestion}{directory}")
    raise ValueError(
        f"unsupported store type {scheme[1][:20]!r}; use a directory path, "
        f"{' or '.join(candidate.url_example for candidate in STORE_TYPES)}"
    )


def parse_store_url(text: str) -> StoreSection:
    resolved = resolve_store(text)
    if resolved.ambiguity:
        raise ValueError(resolved.ambiguity)
    return resolved.section


def _validate_section(fields: dict[str, object]) -> StoreSection:
    try:
        return StoreSection.model_validate({"name": COMMAND_LINE_STORE_NAME, **fields})
    except ValidationError as error:
        raise ValueError("; ".join(format_field_errors(error))) from error


def _directory_store(path: Path) -> StoreSection:
    """Return the settings for a store in the given directory.

    Validation is skipped, because it is unnecessary here and would make pydantic build the schema of every store type.
    """
    return StoreSection.model_construct(
        name=COMMAND_LINE_STORE_NAME, directory=DirectorySection.model_construct(path=path)
    )


def _resolve_path(text: str, location: str, *, configured_stores: Sequence[StoreSection]) -> ResolvedStore:
    if text != location and is_directory(text):
        both_exist = is_directory(location)
        return ResolvedStore(
            _directory_store(expand_path(text)),
            ambiguity=f"the store is ambiguous: both directories {text!r} and {location!r} exist" if both_exist else "",
            next_step=f"To use {location!r}, remove the surrounding spaces or quotation marks. To use {text!r}, rename "
            "it first.",
        )
    section = _directory_store(expand_path(location))
    if location.startswith(("/", "~", "./", "../")) or location in (".", ".."):
        return ResolvedStore(section, folder_of=_find_parent_store(section))
    named = next((store for store in configured_stores if store.name == location), None)
    if named is not None:
        return _resolve_name(location, section, named)
    if not exists(location) and (note := _unexpanded_variable_note(location)):
        return ResolvedStore(
            section, ambiguity=note, next_step="Replace the variable with its value, or let the shell expand it."
        )
    if exists(location) or not _BUCKET.fullmatch(location):
        return ResolvedStore(section, folder_of=_find_parent_store(section))
    names = ", ".join(store.name for store in configured_stores)
    configured = f"The configured stores are: {names}. " if names else ""
    return ResolvedStore(
        section,
        ambiguity=f"the store is ambiguous: the directory ./{location} does not exist, and the name could also refer "
        "to "
        f"the bucket s3://{location}",
        next_step=f"{configured}To use the bucket, specify s3://{location} (az:// for Azure, gs:// for Google Cloud). "
        f"To use the directory, create it and specify ./{location}.",
    )


def _resolve_name(location: str, directory: StoreSection, named: StoreSection) -> ResolvedStore:
    local = f"the directory ./{location}"
    configured = f"the configured store {location}"
    if not is_directory(location) or named.directory == directory.directory:
        return ResolvedStore(named)
    if is_directory(Path(location) / FORMAT_VERSION):  # Keep using a directory that already contains snapshots.
        return ResolvedStore(
            directory, note=f"using {local} instead of {configured} because the directory contains snapshots"
        )
    return ResolvedStore(
        directory,
        ambiguity=f"the store is ambiguous: it could be {local} or {configured}",
        next_step=f"To use the directory, specify ./{location}. To use the configured store, rename the directory, or "
        "omit the store name if the cluster already uses that store.",
    )


def _find_parent_store(section: StoreSection, *, is_url: bool = False) -> tuple[StoreSection, str] | None:
    """Return the parent store and cluster name if the path is in a cluster's folder, otherwise None.

    A nonexistent folder matches only if given as a URL, the format that etcd-dr prints. A plain path must exist,
    because a missing folder may indicate a failed mount.
    """
    outer = section.split_cluster_folder()
    if outer is None:
        return None
    parent_store, cluster = outer
    if parent_store.directory is None or section.directory is None:
        return None

    path = section.directory.path
    folder = parent_store.directory.path / FORMAT_VERSION / cluster
    is_cluster_folder = is_directory(folder / "snapshots") or (is_url and not is_directory(folder))
    return outer if is_cluster_folder and not is_directory(path / FORMAT_VERSION) else None


def _inherit_settings(section: StoreSection, *, configured_stores: Sequence[StoreSection]) -> StoreSection:
    """If `section` points to a cluster's folder in a configured store, add that store's settings to it.

    This is necessary because the folder URLs that etcd-dr prints contain only the location and omit settings such as
    credentials.
    """
    if (outer := section.split_cluster_folder()) is None:
        return section
    parent = getattr(outer[0], section.kind)
    specified = getattr(section, section.kind)
    for store in configured_stores:
        configured = getattr(store, section.kind)
        if configured is None or store.prefix != outer[0].prefix:
            continue
        if all(getattr(configured, name) == getattr(parent, name) for name in parent.model_fields_set):
            settings = configured.model_copy(
                update={name: getattr(specified, name) for name in specified.model_fields_set}
            )
            return store.model_copy(update={"prefix": section.prefix, section.kind: settings})
    return section


def _stripped_suffix_note(text: str, url: str) -> str:
    """Return a warning if whitespace or quotes were removed from the end of a store URL, or an empty string.

    Older releases treated these characters as part of the store prefix, so existing snapshots may be stored under a
    prefix that includes them.
    """
    ending = "".join(text[len(text.rstrip(STRAY_CHARACTERS)) :].splitlines()).replace("\t", "")
    if not ending or "?" in url:
        return ""
    return (
        f"ignoring the trailing {ending!r} in the store URL. If your snapshots are stored under a prefix that ends "
        f"with {ending!r}, URL-encode it as {quote(ending)}"
    )


def _unexpanded_variable_note(location: str) -> str:
    match = _VARIABLE.search(location)
    return f"the variable {match[0]} was not expanded and is treated as literal text" if match else ""
