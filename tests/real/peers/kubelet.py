"""A fake kubelet and container runtime that run the static pods in a manifests directory.

    python kubelet.py MANIFESTS_DIRECTORY STATE_DIRECTORY

The fake reproduces this behavior of the real programs:
- A changed manifest recreates the pod, and a removed manifest stops it. Hidden files are ignored.
- An exited container restarts immediately the first time, and then with an increasing back-off. Temporarily removing
  the manifest does not reset the back-off.
- Until the kubelet has reached an API server for the first time, it stops no pods and ignores changed manifests.
- `systemctl restart kubelet` (see systemctl.py) resets the kubelet's state. The containers keep running.
- kube-apiserver ignores SIGTERM while it drains connections, and is killed after its grace period.

Files in STATE_DIRECTORY:
- containers.json lists the containers for the fake crictl, and NAME.log is a container's log.
- If a test creates api-unreachable, the kubelet cannot reach an API server.
- If a test creates back-off, its content overrides the restart back-off, in seconds.

The containers exit with this process, which exits with the test process.
"""

from __future__ import annotations

import json
import os
import signal
import socketserver
import subprocess
import sys
import threading
import time
from pathlib import Path

import yaml

from etcd_dr.adapters.programs import start_child

_SYNC_INTERVAL_SECONDS = 0.05
_BACK_OFF_SECONDS = (0.0, 0.5, 1.0)
_GRACE_SECONDS = 5.0
_IGNORE_SIGTERM = 'trap "" TERM; exec "$0" "$@"'
UNIT = "kubelet.service"


class Container:
    """One run of a static pod's only container. The constructor starts the process."""

    def __init__(self, text: bytes, state: Path, *, number: int) -> None:
        spec = yaml.safe_load(text)["spec"]["containers"][0]
        self.text = text
        self.name = str(spec["name"])
        self.number = number
        self.log = state / f"{self.name}.log"
        self.exited_at: float | None = None
        self._kill_deadline: float | None = None
        command = [str(arg) for part in ("command", "args") for arg in spec.get(part) or []]
        if self.name == "kube-apiserver":
            command = ["sh", "-c", _IGNORE_SIGTERM, *command]
        environment = {entry["name"]: entry["value"] for entry in spec.get("env") or []}
        self._process: subprocess.Popen[bytes] = start_child(
            command, log=self.log, environ={**os.environ, **environment}
        )

    @property
    def is_running(self) -> bool:
        return self.exited_at is None

    def sync(self) -> None:
        """Record the process's exit, or kill the process if its grace period has expired."""
        if self.is_running and self._process.poll() is not None:
            self.exited_at = time.monotonic()
        elif self._kill_deadline is not None and time.monotonic() > self._kill_deadline:
            self._process.kill()

    def terminate(self) -> None:
        """Send SIGTERM and start the grace period. Further calls have no effect."""
        if self._kill_deadline is None:
            self._kill_deadline = time.monotonic() + _GRACE_SECONDS
            self._process.terminate()

    def to_json(self) -> dict[str, object]:
        return {
            "id": f"{self.name}-{self.number}",
            "name": self.name,
            "log": str(self.log),
            "pid": self._process.pid,
            "running": self.is_running,
        }


class Kubelet:
    """Runs one container for each manifest. A restart resets all state except the containers."""

    def __init__(self, manifests: Path, state: Path) -> None:
        self._manifests = manifests
        self._state = state
        self._containers: dict[str, Container] = {}
        self._lock = threading.Lock()
        self._last_listing = ""
        self._reset()

    def _reset(self) -> None:
        self._has_reached_api = False
        self._known: dict[str, bytes] = {}
        self._orphaned: dict[str, bytes] = {}  # pods that were not stopped, and that block their replacements
        self._restarts: dict[bytes, int] = {}

    def restart(self) -> None:
        with self._lock:
            self._reset()

    def sync(self) -> None:
        """Reconcile the containers with the manifests."""
        with self._lock:
            desired = _read_manifests(self._manifests)
            if not (self._state / "api-unreachable").exists():
                self._has_reached_api = True
                self._orphaned.clear()
            for file, text in list(self._known.items()):
                if desired.get(file) != text:
                    del self._known[file]
                    if not self._has_reached_api:
                        self._orphaned.setdefault(file, text)
            for file, container in self._containers.items():
                container.sync()
                if container.is_running and desired.get(file) != container.text and self._has_reached_api:
                    container.terminate()
            for file, text in desired.items():
                if self._orphaned.get(file, text) == text:
                    self._orphaned.pop(file, None)
                    self._known[file] = text
                    self._keep_running(file, text)
            self._write_listing()

    def _keep_running(self, file: str, text: bytes) -> None:
        last = self._containers.get(file)
        if last is not None and last.is_running:
            return
        restarts = self._restarts.get(text, 0)
        if last is not None and last.text == text and last.exited_at is not None:
            if time.monotonic() < last.exited_at + self._back_off_seconds(restarts):
                return
            self._restarts[text] = restarts + 1
        try:
            self._containers[file] = Container(text, self._state, number=last.number + 1 if last is not None else 1)
        except (yaml.YAMLError, KeyError, TypeError):
            return  # ignore an invalid manifest

    def _back_off_seconds(self, restarts: int) -> float:
        back_off = self._state / "back-off"
        if restarts and back_off.exists():
            return float(back_off.read_text())
        return _BACK_OFF_SECONDS[min(restarts, len(_BACK_OFF_SECONDS) - 1)]

    def _write_listing(self) -> None:
        listing = json.dumps([container.to_json() for container in self._containers.values()])
        if listing != self._last_listing:
            part = self._state / "containers.json.part"
            part.write_text(listing)
            part.replace(self._state / "containers.json")
            self._last_listing = listing

    def handle_command(self, args: list[str]) -> tuple[int, str]:
        """Handle a `systemctl` command. The kubelet is the only unit."""
        is_kubelet = UNIT in args
        if args[1] == "restart" and is_kubelet:
            self.restart()
            return 0, ""
        if args[1] != "show":
            return 5, f"Unit {args[-1]} not found.\n"
        properties = {
            "LoadState": "loaded" if is_kubelet else "not-found",
            "ActiveState": "active" if is_kubelet else "inactive",
        }
        requested = args[args.index("-p") + 1].split(",")
        shown = [(name, properties[name]) for name in requested if name in properties]
        return 0, "".join(f"{value}\n" if "--value" in args else f"{name}={value}\n" for name, value in shown)


def _read_manifests(manifests: Path) -> dict[str, bytes]:
    contents = {}
    for path in sorted(manifests.iterdir()):
        if path.suffix == ".yaml" and not path.name.startswith("."):
            try:
                contents[path.name] = path.read_bytes()
            except FileNotFoundError:
                continue
    return contents


def main(manifests: Path, state: Path) -> None:
    kubelet = Kubelet(manifests, state)

    class Handler(socketserver.StreamRequestHandler):
        def handle(self) -> None:
            response = kubelet.handle_command(json.loads(self.rfile.readline()))
            self.wfile.write(json.dumps(response).encode() + b"\n")

    with socketserver.ThreadingUnixStreamServer(str(state / "systemd.sock"), Handler) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, daemon=True).start()
        while True:
            kubelet.sync()
            time.sleep(_SYNC_INTERVAL_SECONDS)


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
    main(Path(sys.argv[1]), Path(sys.argv[2]))
