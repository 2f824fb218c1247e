"""A real Prometheus and a real Alertmanager on loopback, fast: every second a scrape, a judgement, a delivery."""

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

# Debian's Alertmanager reads its templates from here, also when a webhook needs none.
_TEMPLATES = re.compile(rb"/usr/share/prometheus/alertmanager(?!/)")


class _Server(Server):
    """A program that says over HTTP when it is ready. Its port is known once it is."""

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
    """Hands every alert to one webhook at once, and its end too."""

    def __init__(self, program: Path, directory: Path, *, webhook: str) -> None:
        super().__init__(directory / "alertmanager")
        self._program = _with_templates_beside(program, self.directory)
        self._config = self.directory / "alertmanager.yaml"
        route = {"receiver": "hook", "group_by": ["..."], "group_wait": "0s", "group_interval": "1s"}
        receiver = {"name": "hook", "webhook_configs": [{"url": webhook, "send_resolved": True}]}
        self._config.write_text(
            yaml.safe_dump({"global": {"resolve_timeout": "30s"}, "route": route, "receivers": [receiver]})
        )

    def command_line(self) -> list[str | Path]:
        return [
            *("env", f"--chdir={self.directory}", self._program),  # its templates lie there
            f"--config.file={self._config}",
            f"--storage.path={self.directory / 'data'}",
            f"--web.listen-address={self.address}",
            "--cluster.listen-address=",
        ]


class Prometheus(_Server):
    """Scrapes its targets, judges the rules, and tells an Alertmanager."""

    def __init__(
        self,
        program: Path,
        directory: Path,
        *,
        targets: list[str],
        rules: Mapping[str, Any],
        alertmanager: Alertmanager,
    ) -> None:
        """`alertmanager` is one that runs."""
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
        """Return what an expression gives now."""
        found = self.get(f"/api/v1/query?{urllib.parse.urlencode({'query': expression})}")["data"]["result"]
        return list(found)


def _with_templates_beside(program: Path, directory: Path) -> Path:
    """Return a program that finds its templates on this machine: a copy that looks below its working directory, if need
    be. The place is a constant in the program, so another one must be as long as it."""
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
