"""Reads the YAML documents of a Talos machine configuration.

A configuration has one `v1alpha1` document, and any number of documents with a `kind`. Since Talos 1.12, each release
has added kinds that replace parts of the `v1alpha1` document, so most settings are read from both places
(pkg/machinery/config/types in the Talos source). Error messages never quote the configuration, because it contains
secrets.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

import yaml

from etcd_dr.domain.talos.node_state import items_or_empty, mapping_or_empty
from etcd_dr.domain.text import collapse_whitespace
from etcd_dr.domain.yaml_loader import exceeded_limit, load_documents

_MIN_SECRET_LENGTH = 8
_RESOURCE_TYPE = "MachineConfigs.config.talos.dev"

Document = Mapping[str, Any]


class NotMachineConfigError(ValueError):
    """The file is valid YAML of another type."""


class SopsEncryptedError(NotMachineConfigError):
    """The file's values are encrypted with SOPS."""


def load_all(body: bytes) -> list[Document]:
    """Return the documents of a YAML stream. Raises ValueError."""
    try:
        documents = [mapping_or_empty(document) for document in load_documents(body)]
    except yaml.YAMLError as error:
        raise ValueError(f"the file is not valid YAML{exceeded_limit(error)}") from None
    if any("sops" in document for document in documents):
        raise SopsEncryptedError("the file is encrypted with SOPS")
    return documents


def unwrap_resource(body: bytes) -> bytes:
    """Return the configuration in the output of `talosctl get machineconfig`, or any other file unchanged.

    The resource's `spec` is the text of the configuration, or a mapping in older releases. Raises ValueError.
    """
    resources = [document for document in load_all(body) if get(document, "metadata.type") == _RESOURCE_TYPE]
    active = [resource for resource in resources if get(resource, "metadata.id") == "v1alpha1"] or resources
    if not active:
        return body
    if len(active) > 1:
        raise ValueError("the file has the configurations of several nodes, but each node needs its own file")
    spec = active[0].get("spec")
    return (spec if isinstance(spec, str) else yaml.safe_dump(spec, sort_keys=False)).encode()


def is_secrets_bundle(document: Document) -> bool:
    """Return whether the document has the format of `talosctl gen secrets`."""
    return "certs" in document and "secrets" in document


def split_documents(documents: list[Document]) -> tuple[Document, list[Document]]:
    """Return the `v1alpha1` document and the other documents. Raises NotMachineConfigError."""
    main = next((document for document in documents if "machine" in document), None)
    if main is not None:
        return main, [document for document in documents if document is not main]
    if any(map(is_secrets_bundle, documents)):
        raise NotMachineConfigError("the file is a secrets bundle, which has no settings for a machine")
    raise NotMachineConfigError("the file has no `machine` section")


def get(document: object, path: str) -> Any:
    for key in path.split("."):
        document = mapping_or_empty(document).get(key)
    return document


def get_from_kind(documents: Iterable[Document], kind: str, path: str) -> Any:
    return get(find_kind(documents, kind), path)


def find_kind(documents: Iterable[Document], kind: str) -> Document | None:
    return next((document for document in documents if document.get("kind") == kind), None)


def strings(value: object) -> tuple[str, ...]:
    return tuple(map(str, items_or_empty(value)))


def redact_error(message: str, body: bytes) -> str:
    """Remove the configuration's values from an error that Talos reported about the configuration.

    Talos prints unknown keys as YAML on the following lines, and its parser quotes the start of a value in backticks.
    Validation errors are listed on lines that start with an asterisk.
    """
    first, *others = message.splitlines() or [""]
    text = " ".join([first, *(line for line in others if line.startswith("\t* "))])
    values = {line.strip() for value in _scalars(load_all(body)) for line in value.splitlines()}
    for value in sorted(values, key=len, reverse=True):
        if len(value) >= _MIN_SECRET_LENGTH:
            text = text.replace(value, "...")
    return collapse_whitespace(re.sub(r"`[^`]*`", "...", text))


def _scalars(value: object) -> Iterator[str]:
    if isinstance(value, dict):
        value = list(value.values())
    if isinstance(value, list):
        for item in value:
            yield from _scalars(item)
    else:
        yield str(value)
