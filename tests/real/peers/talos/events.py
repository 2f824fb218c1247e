"""The Events stream. It has only the task event that `talosctl reset` waits for."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator

from etcd_dr.adapters.talos.proto import common_pb2, machine_pb2
from etcd_dr.domain.protobuf import encode_field
from real.peers.talos.calls import Call, not_simulated


class Events:
    """The watchers of one node. All methods run in the simulator's event loop."""

    def __init__(self) -> None:
        self._queues: list[asyncio.Queue[machine_pb2.Event | None]] = []

    async def watch(self, call: Call, request: machine_pb2.EventsRequest) -> AsyncIterator[machine_pb2.Event]:
        if request.ListFields():
            raise not_simulated("past or filtered events")
        queue: asyncio.Queue[machine_pb2.Event | None] = asyncio.Queue()
        self._queues.append(queue)
        try:
            yield machine_pb2.Event()  # Talos confirms the subscription with an empty event.
            while (event := await queue.get()) is not None:
                yield event
        finally:
            self._queues.remove(queue)

    async def wait_for_watcher(self, *, timeout_seconds: float) -> None:
        """Wait until a client watches the events, or until the timeout."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout_seconds):
                while not self._queues:
                    await asyncio.sleep(0.01)

    def publish_task(self, task: str, *, actor_id: str) -> None:
        payload = common_pb2.Payload(type_url="talos/runtime/machine.TaskEvent", value=encode_field(1, task))
        for queue in self._queues:
            queue.put_nowait(machine_pb2.Event(data=payload, actor_id=actor_id))

    def end_streams(self) -> None:
        for queue in self._queues:
            queue.put_nowait(None)
