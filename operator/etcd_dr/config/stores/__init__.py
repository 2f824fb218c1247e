"""Where snapshots are kept: one module for each kind of store, with its settings, the form of its URL and its time limits.

- A new kind is a module here, and its line in the registry: a field of `StoreSection`, by whose name the adapter in
  `adapters/stores` is found.
- No secret is ever a field: keys and credentials are named by the file that holds them, so that a section may be
  printed, compared and logged.

`--store` takes a directory, a URL, or the name of a store of the configuration:
- A word that can be read in two ways is no choice of ours: `read_store` returns both readings, and what opens the
  store refuses it. A directory that is in use keeps its meaning.
- What is printed to be used again is `StoreSection.pasteable`: with what leads to the place.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path
from typing import Self, get_args
from urllib.parse import quote

from pydantic import Field, ValidationError, model_validator

from etcd_dr.config.fields import STRAY, KindSection, Prefix, Section, complaints
from etcd_dr.config.stores.directory import DirectorySection, exists, is_directory, named_directory
from etcd_dr.config.stores.s3 import S3Section
from etcd_dr.domain.layout import FORMAT_VERSION, is_cluster_name

__all__ = [
    "SAID",
    "STRAY",
    "DirectorySection",
    "S3Section",
    "SaidStore",
    "StoreSection",
    "is_directory",
    "parse_store_url",
    "read_store",
]


SAID = "command-line"
"""The name of a store that a word names, and no configuration."""
_SCHEME = re.compile(r"([A-Za-z][A-Za-z0-9+.-]*):")
_BUCKET = re.compile(r"[a-z0-9][a-z0-9.-]{1,61}[a-z0-9](/.*)?")
_VARIABLE = re.compile(r"\$(\{\w+\}|\(\w+\)|[A-Z_]{2,})")


class StoreSection(Section):
    """A store for snapshots. Specify exactly one of `s3` and `directory`."""

    name: str = Field(pattern=r"^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$")
    """Name by which clusters refer to the store."""
    prefix: Prefix = ""
    """Prefix for all objects that etcd-dr writes."""
    s3: S3Section | None = None
    directory: DirectorySection | None = None

    @classmethod
    def kinds(cls) -> tuple[str, ...]:
        """Return the fields of which exactly one is given."""
        return tuple(field for field in cls.model_fields if field not in ("name", "prefix"))

    @property
    def kind(self) -> str:
        """The field that is given."""
        return next(kind for kind in self.kinds() if getattr(self, kind) is not None)

    @property
    def settings(self) -> KindSection:
        """What that field holds."""
        found: KindSection = getattr(self, self.kind)
        return found

    @model_validator(mode="after")
    def _one(self) -> Self:
        if sum(getattr(self, kind) is not None for kind in self.kinds()) != 1:
            raise ValueError(f"specify exactly one of {' and '.join(self.kinds())}")
        return self

    @property
    def note(self) -> str:
        """What is odd about where a store of the configuration is; it stays there, or a second, empty one would begin."""
        if self.name == SAID or self.prefix == (bare := self.prefix.strip(STRAY)):
            return ""
        return (
            f"the prefix of store {self.name} starts or ends with a space, a quotation mark or a line break, which "
            f"is included in the snapshot paths. If the store has no snapshots yet, change the prefix to {bare!r}."
        )

    def pasteable(self, url: str) -> str:
        """Return the URL of a place in this store, as the store itself calls it, so that `--store` finds it again.

        It has what was said in the URL that named the store; of a store of the configuration, what leads there.
        """
        return self.settings.pasteable(url, is_said=self.name == SAID)

    def answering_within(self, limit: timedelta) -> Self:
        """Return the store for a caller that waits no longer than this for a list or a small object."""
        return self.model_copy(update={self.kind: self.settings.answering_within(limit)})

    def around(self) -> tuple[StoreSection, str] | None:
        """Return the store that this is a cluster's folder of, and the cluster's name; None for any other place.

        Our answers print such URLs: `s3://bucket/prefix/v1/prod/`, also with `snapshots/…` behind it. That a place is
        named like one does not say that it is one: only a look at what it holds does.
        """
        path = self.prefix if self.directory is None else str(self.directory.path)
        parts = path.split("/")
        for at in range(len(parts) - 2, -1, -1):
            above = parts[:at]
            (version, name, *below) = parts[at:]
            if version == FORMAT_VERSION and is_cluster_name(name) and below[:1] in ([], ["snapshots"]):
                root = "/".join(above)
                if self.directory is None:
                    return self.model_copy(update={"prefix": root}), name
                directory = self.directory.model_copy(update={"path": Path(root or "/")})
                return self.model_copy(update={"directory": directory}), name
        return None


def _section_of(kind: str) -> type[KindSection]:
    found: type[KindSection] = get_args(StoreSection.model_fields[kind].annotation)[0]
    return found


KINDS = tuple(map(_section_of, sorted(StoreSection.kinds())))
"""The section of every kind, in the order in which messages name their URLs."""


@dataclass(frozen=True, slots=True)
class SaidStore:
    """The store that a word names. `doubt`: it has another reading too, and must not be opened before `next_step`."""

    section: StoreSection
    folder_of: tuple[StoreSection, str] | None = None
    """The store and the cluster whose folder this is by its name. If it holds no clusters itself, it is that folder."""
    doubt: str = ""
    next_step: str = ""
    note: str = ""
    """What the user should know of how the word was read."""


def read_store(text: str, *, known: Sequence[StoreSection] = ()) -> SaidStore:
    """Return the store that `text` names; `known` are those of the configuration, which may be named by their names.

    Raises ValueError with what is wrong and, where it helps, what is right. Looks at local directories only.
    """
    word = text.strip(STRAY)
    if not word or "\0" in text:
        raise ValueError("the store name or URL is empty or invalid")
    scheme = _SCHEME.match(word)
    if scheme is None or (is_directory(word) and scheme[1].lower() != "s3"):
        return _read_path(text, word, known=known)
    kind = scheme[1].lower()
    rest = word[scheme.end() :]
    found = next((each for each in KINDS if each.url_example.startswith(f"{kind}://")), None)
    if found is not None and (kind == "file" or rest.startswith("//")):
        url = f"{kind}:{rest}"
        section = _with_settings(_section(found.parse_url(url)), known=known)
        if section.directory is not None:
            return SaidStore(section, folder_of=_folder_of(section, is_url=True))
        return SaidStore(section, folder_of=section.around(), note=_left_out(text, url) or _not_filled_in(word))
    if spelled := next(filter(None, (each.respelled(kind, rest) for each in KINDS)), ""):
        directory = f", or ./{word} if you meant the local directory" if is_directory(word) else ""
        raise ValueError(f"unsupported bucket URL format; use {spelled}{directory}")
    raise ValueError(
        f"unsupported store type {scheme[1][:20]!r}; use a directory path, "
        f"{' or '.join(each.url_example for each in KINDS)}"
    )


def parse_store_url(text: str) -> StoreSection:
    """Return the store that `text` names. Raises ValueError, also where it can be read in two ways."""
    said = read_store(text)
    if said.doubt:
        raise ValueError(said.doubt)
    return said.section


def _section(fields: dict[str, object]) -> StoreSection:
    try:
        return StoreSection.model_validate({"name": SAID, **fields})
    except ValidationError as error:
        raise ValueError("; ".join(complaints(error))) from error


def _directory(path: Path) -> StoreSection:
    """Return the store in a directory. There is nothing to check, and to do so would build the schemas of all kinds."""
    return StoreSection.model_construct(name=SAID, directory=DirectorySection.model_construct(path=path))


def _read_path(text: str, word: str, *, known: Sequence[StoreSection]) -> SaidStore:
    """Return the directory that is meant, or the store of the configuration."""
    if text != word and is_directory(text):
        is_twice = is_directory(word)
        return SaidStore(
            _directory(named_directory(text)),
            doubt=f"the store is ambiguous: both directories {text!r} and {word!r} exist" if is_twice else "",
            next_step=f"To use {word!r}, remove the surrounding spaces or quotation marks. To use {text!r}, rename "
            "it first.",
        )
    section = _directory(named_directory(word))
    if word.startswith(("/", "~", "./", "../")) or word in (".", ".."):
        return SaidStore(section, folder_of=_folder_of(section))
    named = next((store for store in known if store.name == word), None)
    if named is not None:
        return _read_name(word, section, named)
    if not exists(word) and (note := _not_filled_in(word)):
        return SaidStore(
            section, doubt=note, next_step="Replace the variable with its value, or let the shell expand it."
        )
    if exists(word) or not _BUCKET.fullmatch(word):
        return SaidStore(section, folder_of=_folder_of(section))
    return SaidStore(
        section,
        doubt=f"the store is ambiguous: the directory ./{word} does not exist, and the name could also refer to the "
        f"bucket s3://{word}",
        next_step=f"To use the bucket, specify s3://{word}. To use the directory, create it and specify ./{word}.",
    )


def _read_name(word: str, directory: StoreSection, named: StoreSection) -> SaidStore:
    """Return which of the two is meant: the directory of that name, or the store of the configuration."""
    here = f"the directory ./{word}"
    configured = f"the configured store {word}"
    if not is_directory(word) or named.directory == directory.directory:
        return SaidStore(named)
    if is_directory(Path(word) / FORMAT_VERSION):  # it is in use, and stays so
        return SaidStore(
            directory, note=f"using {here} instead of {configured} because the directory contains snapshots"
        )
    return SaidStore(
        directory,
        doubt=f"the store is ambiguous: it could be {here} or {configured}",
        next_step=f"To use the directory, specify ./{word}. To use the configured store, rename the directory, or "
        "omit the store name if the cluster already uses that store.",
    )


def _folder_of(section: StoreSection, *, is_url: bool = False) -> tuple[StoreSection, str] | None:
    """Return the store and the cluster whose folder a directory is, or lies in.

    One that is missing is such a folder by our URL only: it may be a mount that did not come up.
    """
    outer = section.around()
    if outer is None or outer[0].directory is None or section.directory is None:
        return None
    path = section.directory.path
    folder = outer[0].directory.path / FORMAT_VERSION / outer[1]
    is_one = is_directory(folder / "snapshots") or (is_url and not is_directory(folder))
    return outer if is_one and not is_directory(path / FORMAT_VERSION) else None


def _with_settings(section: StoreSection, *, known: Sequence[StoreSection]) -> StoreSection:
    """Return the section, with the settings of a configured store where it is the folder of a cluster in that store.

    We print such URLs, and they have room for no more than the place.
    """
    if (outer := section.around()) is None:
        return section
    place = getattr(outer[0], section.kind)
    said = getattr(section, section.kind)
    for store in known:
        there = getattr(store, section.kind)
        if there is None or store.prefix != outer[0].prefix:
            continue
        if all(getattr(there, name) == getattr(place, name) for name in place.model_fields_set):
            settings = there.model_copy(update={name: getattr(said, name) for name in said.model_fields_set})
            return store.model_copy(update={"prefix": section.prefix, section.kind: settings})
    return section


def _left_out(text: str, url: str) -> str:
    """Return a note where something at the end of a URL was once taken for a part of the prefix."""
    ending = "".join(text[len(text.rstrip(STRAY)) :].splitlines()).replace("\t", "")
    if not ending or "?" in url:
        return ""
    return (
        f"ignoring the trailing {ending!r} in the store URL. If your snapshots are stored under a prefix that ends "
        f"with {ending!r}, URL-encode it as {quote(ending)}"
    )


def _not_filled_in(word: str) -> str:
    """Return a note where the name of a variable stands, and not its value."""
    found = _VARIABLE.search(word)
    return f"the variable {found[0]} was not expanded and is treated as literal text" if found else ""
