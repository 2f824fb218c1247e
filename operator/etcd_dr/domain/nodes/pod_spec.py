"""Reads the image and the command line from a static pod manifest."""

from __future__ import annotations

import posixpath
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

import yaml

from etcd_dr.domain.kubernetes_version import image_version
from etcd_dr.domain.yaml_loader import load_yaml


@dataclass(frozen=True, slots=True)
class PodSpec:
    """The spec of a static pod. The properties describe its first container."""

    spec: Mapping[str, Any]
    metadata: Mapping[str, Any] = field(default_factory=dict, compare=False)

    @classmethod
    def parse(cls, body: bytes) -> PodSpec | None:
        try:
            pod = load_yaml(body)
            spec = pod["spec"]
            is_valid = all(isinstance(container, dict) for container in spec["containers"]) and spec["containers"]
        except (yaml.YAMLError, LookupError, TypeError):
            return None
        if not is_valid:
            return None
        metadata = pod.get("metadata")
        return cls(spec, metadata if isinstance(metadata, dict) else {})

    @property
    def container(self) -> Mapping[str, Any]:
        container: Mapping[str, Any] = self.spec["containers"][0]
        return container

    @property
    def command(self) -> list[str]:
        return [str(word) for word in (*(self.container.get("command") or ()), *(self.container.get("args") or ()))]

    @property
    def program(self) -> str:
        return posixpath.basename(next(iter(self.command), ""))

    @property
    def version(self) -> str:
        return image_version(str(self.container.get("image", "")))

    @property
    def flags(self) -> dict[str, list[str]]:
        """The words of the command line, grouped by flag name. A flag can be repeated."""
        flags: dict[str, list[str]] = {}
        name = ""
        for word in self.command[1:]:
            if word.startswith("-"):
                name = word.lstrip("-").partition("=")[0]
            flags.setdefault(name, []).append(word)
        return flags

    def flag_value(self, name: str) -> str:
        return self.flags.get(name, [""])[-1].rpartition("=")[2]
