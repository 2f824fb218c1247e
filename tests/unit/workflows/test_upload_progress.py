"""If the store is slower than etcd, a snapshot shows the rest of its upload."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

from builders.environment import FakeEnvironment
from etcd_dr.workflows.transfer import SnapshotUploader


def test_shows_the_upload_and_then_its_verification(tmp_path: Path) -> None:
    env = FakeEnvironment(tmp_path, keys=1)
    uploader = SnapshotUploader(env.archive, "snapshot", encoder=env.ports.encoder)

    def show_progress_once() -> None:
        uploader.show_progress(iter([False, True]).__next__, plain_bytes=300)

    def blocks() -> Iterator[bytes]:
        yield bytes(100)
        show_progress_once()
        yield bytes(200)

    stored = uploader.run(blocks())
    show_progress_once()

    assert env.progress.totals == {"uploading the snapshot": 300, "verifying the upload": stored.size_bytes}
    assert env.progress.count_bytes == 100 + stored.size_bytes
