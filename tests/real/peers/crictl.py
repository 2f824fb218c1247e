"""A fake crictl for nodes that run the fake kubelet.

    python crictl.py STATE_DIRECTORY COMMAND...

- It supports `ps -q --name REGEX`, `ps -a -o json`, `logs --tail N ID` and `stop --timeout N ID...`.
- Like the real crictl without /etc/crictl.yaml, it prints a warning to standard error. Container logs also go there.
- If STATE_DIRECTORY/crictl-hangs exists, every command hangs.
- If STATE_DIRECTORY/crictl-fails exists, every command fails with that file's content as the message.
"""

from __future__ import annotations

import json
import re
import select
import signal
import sys
import time
from pathlib import Path
from typing import Any

# This script runs without site-packages, so that it starts quickly.
sys.path.append(str(Path(__file__).resolve().parents[3] / "operator"))
from etcd_dr.linux import pidfd_open, pidfd_send_signal

_WARNING = (
    'time="2026-01-01T00:00:00Z" level=warning msg="runtime connect using default endpoints: '
    "[unix:///run/containerd/containerd.sock unix:///run/crio/crio.sock unix:///var/run/cri-dockerd.sock]. As the default "
    'settings are now deprecated, you should set the endpoint instead."'
)


def _to_cri_container(container: dict[str, Any]) -> dict[str, object]:
    """Return a container as the runtime's API lists it (CRI, ListContainers)."""
    attempt = int(container["id"].rpartition("-")[2]) - 1
    return {
        "id": container["id"],
        "metadata": {"name": container["name"], "attempt": attempt},
        "state": "CONTAINER_RUNNING" if container["running"] else "CONTAINER_EXITED",
    }


def _stop(container: dict[str, Any], *, seconds: int) -> None:
    """Send SIGTERM, and SIGKILL after the timeout. If the timeout is 0, send only SIGKILL."""
    try:
        process = pidfd_open(container["pid"])
    except ProcessLookupError:
        return
    exit_poll = select.poll()
    exit_poll.register(process, select.POLLIN)
    if seconds:
        pidfd_send_signal(process, signal.SIGTERM)
    if not seconds or not exit_poll.poll(seconds * 1000):
        pidfd_send_signal(process, signal.SIGKILL)
        exit_poll.poll()


def main(state: Path, args: list[str]) -> int:
    if (state / "crictl-hangs").exists():
        time.sleep(120)
    print(_WARNING, file=sys.stderr)
    if (state / "crictl-fails").exists():
        print((state / "crictl-fails").read_text(), file=sys.stderr)
        return 1
    containers = json.loads((state / "containers.json").read_text())
    if args[:4] == ["ps", "-a", "-o", "json"]:
        print(json.dumps({"containers": [_to_cri_container(entry) for entry in containers]}))
        return 0
    if args[0] == "ps":
        name = args[args.index("--name") + 1]
        selected = [entry for entry in containers if entry["running"] or "-a" in args]
        print("\n".join(entry["id"] for entry in selected if re.search(name, entry["name"])))
        return 0
    if args[0] == "logs":
        # A real runtime keeps the log of an exited container. Here, all containers of a pod share one log file.
        name = args[-1].rpartition("-")[0]
        log = next(Path(entry["log"]) for entry in containers if entry["name"] == name)
        lines = log.read_text(errors="replace").splitlines()[-int(args[args.index("--tail") + 1]) :]
        print("\n".join(lines), file=sys.stderr)
        return 0
    if args[:2] == ["stop", "--timeout"]:
        for container in containers:
            if container["id"] in args[3:] and container["running"]:
                _stop(container, seconds=int(args[2]))
        return 0
    print(f"unknown command {args[0]}", file=sys.stderr)
    return 1


if __name__ == "__main__":
    raise SystemExit(main(Path(sys.argv[1]), sys.argv[2:]))
