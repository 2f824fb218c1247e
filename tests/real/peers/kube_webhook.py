"""A webhook that an API server asks before it takes an object, as a Service of a cluster serves it.

The Service has to be of type ExternalName and name `localhost`: an API server of the tests has no way to a pod. It
agrees to everything and keeps the names that it was asked for.
"""

from __future__ import annotations

import json
from base64 import b64encode
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from fakes.loopback import server_tls
from real.peers.talos.pki import Authority
from real.peers.webhook_receiver import Answering, WebhookReceiver


@contextmanager
def admission_webhook(directory: Path, *, namespace: str, service: str) -> Iterator[tuple[dict[str, Any], list[str]]]:
    """Serve a webhook on loopback for a Service of that name, which the caller makes; lend its clientConfig."""
    authority, host = Authority.of_ten_years("webhook"), f"{service}.{namespace}.svc"
    files = authority.issue(host, names=[host]).write(directory, "webhook", ca=authority.certificate)
    asked: list[str] = []

    def agree(review: Any) -> Answering:
        asked.append(review["request"]["name"])
        answer = {**review, "request": None, "response": {"uid": review["request"]["uid"], "allowed": True}}
        return Answering(200, {"Content-Type": "application/json"}, json.dumps(answer).encode())

    with WebhookReceiver(judge=agree, tls=server_tls(files)) as receiver:
        place = {"namespace": namespace, "name": service, "port": receiver.port}
        yield {"service": place, "caBundle": b64encode(authority.certificate).decode()}, asked
