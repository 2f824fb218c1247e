"""Runs Prometheus and Alertmanager on loopback, with scrape, evaluation and notification intervals of one second."""

from __future__ import annotations

import json
import re
import urllib.parse
import urllib.request
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import yaml

from real.peers.server import Server

# Debian's Alertmanager loads templates from this path, even though webhooks do not use them.
_TEMPLATES = re.compile(rb"/usr/share/prometheus/alertmanager(?!/)")


class _Server(Server):
    """A server with a `/-/ready` endpoint. Its address is valid only after it has started."""

    @property
    def address(self) -> str:
        return f"127.0.0.1:{self.port}"

    def get(self, path: str) -> Any:
        with urllib.request.urlopen(f"http://{self.address}{path}", timeout=10) as response:
            return json.loads(response.read())

    def is_ready(self) -> bool:
        try:
            with urllib.request.urlopen(f"http://{self.address}/-/ready", timeout=2) as response:
                return bool(response.status == 200)
        except OSError:
            return False


class Alertmanager(_Server):
    """Sends all firing and resolved alerts to one webhook without delay."""

    def __init__(self, program: Path, directory: Path, *, webhook: str) -> None:
        super().__init__(directory / "alertmanager")
        self._program = _with_local_templates(program, self.directory)
        self._config = self.directory / "alertmanager.yaml"
        route = {"receiver": "hook", "group_by": ["..."], "group_wait": "0s", "group_interval": "1s"}
        receiver = {"name": "hook", "webhook_configs": [{"url": webhook, "send_resolved": True}]}
        self._config.write_text(
            yaml.safe_dump({"global": {"resolve_timeout": "30s"}, "route": route, "receivers": [receiver]})
        )

    def command_line(self) -> list[str | Path]:
        return [
            *("env", f"--chdir={self.directory}", self._program),  # the template path may be relative
            f"--config.file={self._config}",
            f"--storage.path={self.directory / 'data'}",
            f"--web.listen-address={self.address}",
            "--cluster.listen-address=",
        ]


class Prometheus(_Server):
    """Scrapes the targets, evaluates the rules, and sends alerts to an Alertmanager."""

    def __init__(
        self,
        program: Path,
        directory: Path,
        *,
        targets: list[str],
        rules: Mapping[str, Any],
        alertmanager: Alertmanager,
    ) -> None:
        """`alertmanager` must already be running."""
        super().__init__(directory / "prometheus")
        self._program = program
        (self.directory / "rules.yaml").write_text(yaml.safe_dump(dict(rules)))
        self._config = self.directory / "prometheus.yaml"
        managers = [{"static_configs": [{"targets": [alertmanager.address]}]}]
        self._config.write_text(
            yaml.safe_dump(
                {
                    "global": {"scrape_interval": "1s", "scrape_timeout": "1s", "evaluation_interval": "1s"},
                    "rule_files": [str(self.directory / "rules.yaml")],
                    "alerting": {"alertmanagers": managers},
                    "scrape_configs": [{"job_name": "etcd-dr", "static_configs": [{"targets": targets}]}],
                }
            )
        )

    def command_line(self) -> list[str | Path]:
        return [
            self._program,
            f"--config.file={self._config}",
            f"--storage.tsdb.path={self.directory / 'data'}",
            f"--web.listen-address={self.address}",
        ]

    def query(self, expression: str) -> list[Any]:
        """Return the result of an instant PromQL query."""
        samples = self.get(f"/api/v1/query?{urllib.parse.urlencode({'query': expression})}")["data"]["result"]
        return list(samples)


def _with_local_templates(program: Path, directory: Path) -> Path:
    """Return an Alertmanager binary that can find its templates.

    If the built-in template directory does not exist, return a copy that is patched to use a relative path. The path is
    a constant in the binary, so the replacement must have the same length.
    """
    content = program.read_bytes()
    if _TEMPLATES.search(content) is None or Path("/usr/share/prometheus/alertmanager").is_dir():
        return program
    (directory / "template").mkdir()
    for name in ("default.tmpl", "email.tmpl"):
        (directory / "template" / name).touch()
    copy = directory / "alertmanager"
    copy.write_bytes(_TEMPLATES.sub(b"./" * 13 + b"template", content))
    copy.chmod(0o755)
    return copy
