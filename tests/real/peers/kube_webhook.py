"""An admission webhook that allows every request and records the object names.

The test API server cannot reach pods, so the webhook's Service must be of type ExternalName and point to `localhost`.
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
from real.peers.webhook_receiver import WebhookReceiver, WebhookResponse


@contextmanager
def admission_webhook(directory: Path, *, namespace: str, service: str) -> Iterator[tuple[dict[str, Any], list[str]]]:
    """Serve the webhook on loopback, and yield its clientConfig and the list of reviewed object names.

    The caller must create the Service.
    """
    authority = Authority.generate("webhook")
    host = f"{service}.{namespace}.svc"
    files = authority.issue(host, names=[host]).write(directory, "webhook", ca=authority.certificate)
    reviewed_names: list[str] = []

    def allow(review: Any) -> WebhookResponse:
        reviewed_names.append(review["request"]["name"])
        response = {**review, "request": None, "response": {"uid": review["request"]["uid"], "allowed": True}}
        return WebhookResponse(200, {"Content-Type": "application/json"}, json.dumps(response).encode())

    with WebhookReceiver(handler=allow, tls=server_tls(files)) as receiver:
        reference = {"namespace": namespace, "name": service, "port": receiver.port}
        yield {"service": reference, "caBundle": b64encode(authority.certificate).decode()}, reviewed_names
