"""A fake `systemctl` and `journalctl`, which forward their arguments to the fake systemd or kubelet.

    python -I -S systemctl.py SOCKET systemctl ARG...

The adapters call this script often, so it imports only a few standard modules.
"""

from __future__ import annotations

import json
import socket
import sys


def send_command(path: str, args: list[str]) -> tuple[int, str]:
    """Send a command to the socket, and return its exit status and output."""
    with socket.socket(socket.AF_UNIX) as connection:
        connection.connect(path)
        connection.sendall(json.dumps(args).encode() + b"\n")
        with connection.makefile() as response:
            status, text = json.loads(response.readline())
    return int(status), str(text)


if __name__ == "__main__":
    exit_status, output = send_command(sys.argv[1], sys.argv[2:])
    (sys.stderr if exit_status else sys.stdout).write(output)
    raise SystemExit(exit_status)
