"""Kubernetes versions, and the versions in image tags."""

from __future__ import annotations

import re
from collections.abc import Iterable

_VERSION = re.compile(r"v?(\d{1,3}\.\d{1,3}(?:\.\d{1,4})?)(?:[-+_].*)?", re.ASCII)


def parse_version(text: str) -> str:
    """Return `1.34.3` for a text such as `v1.34.3+k3s1`, or an empty string. The patch number is optional.

    The result is safe to use in a command.
    """
    match = _VERSION.fullmatch(text.strip())
    return match[1] if match else ""


def image_version(image: str) -> str:
    """Return the version in an image's tag, or an empty string."""
    name = image.partition("@")[0].rpartition("/")[2]
    return parse_version(name.partition(":")[2])


def sorted_versions(texts: Iterable[str]) -> tuple[str, ...]:
    """Return the distinct valid versions, oldest first."""
    return tuple(sorted({version for text in texts if (version := parse_version(text))}, key=_numbers))


def minor_release(version: str) -> str:
    return ".".join(version.split(".")[:2])


def minor_releases(versions: Iterable[str]) -> tuple[str, ...]:
    return sorted_versions(map(minor_release, versions))


def minor_number(version: str) -> int:
    return _numbers(version)[1]


def is_same_version(version: str, other: str) -> bool:
    """Compare two versions. A version without a patch number matches every patch release."""
    return all(left == right for left, right in zip(_numbers(version), _numbers(other), strict=False))


def is_older(version: str, other: str) -> bool:
    return not is_same_version(version, other) and _numbers(version) < _numbers(other)


def are_same_versions(versions: Iterable[str], others: Iterable[str]) -> bool:
    left = sorted_versions(versions)
    right = sorted_versions(others)
    return len(left) == len(right) and all(map(is_same_version, left, right))


def _numbers(version: str) -> tuple[int, ...]:
    return tuple(map(int, version.split(".")))
