"""Take the status page screenshots for docs/images: `PYTHONPATH=tests python -m tools.page_pictures`.

The data and the clock are fixed (see fakes/status_board.py), so a screenshot changes only if the page changes.
"""

from __future__ import annotations

import sys
import tempfile
from pathlib import Path
from typing import Any

from fakes.page_client import serve_status_page
from real.peers.chromium import Chromium, find_chromium

IMAGES_DIR = Path(__file__).resolve().parents[1] / "docs" / "images"
MAX_BYTES = 200_000

_STATUS_VIEWPORT = {"width": 1100, "height": 380, "scale": 1.5}
SCREENSHOTS: dict[str, tuple[str, dict[str, Any]]] = {
    "status-page-answer-light.png": ("clusters/prod", _STATUS_VIEWPORT),
    "status-page-answer-dark.png": ("clusters/prod", {**_STATUS_VIEWPORT, "dark": True}),
    "status-page-cluster-light.png": ("clusters/prod?range=7d", {"width": 1100, "height": 1262}),
    "status-page-overview-light.png": ("", {"width": 1100, "height": 868}),
}


def take_screenshots(directory: Path, *, full_page: bool = False) -> list[Path]:
    program = find_chromium()
    if program is None:
        raise SystemExit("cannot find chromium in PATH or in .tools. Install it, or run `make tools SUITE=monitoring`.")
    paths = []
    with (
        serve_status_page() as client,
        tempfile.TemporaryDirectory() as scratch,
        Chromium(program, Path(scratch)) as browser,
    ):
        for name, (path, viewport) in SCREENSHOTS.items():
            tab = browser.open(f"http://127.0.0.1:{client.port}/{path}", **viewport)
            tab.evaluate("document.dispatchEvent(new Event('visibilitychange'))")
            tab.wait_for("document.body.dataset.connection === 'ok'")
            (directory / name).write_bytes(tab.screenshot(full_page=full_page))
            paths.append(directory / name)
    return paths


def main() -> int:
    directory = Path(sys.argv[1]) if len(sys.argv) > 1 else IMAGES_DIR
    directory.mkdir(parents=True, exist_ok=True)
    for path in take_screenshots(directory, full_page="--whole" in sys.argv):
        size = path.stat().st_size
        print(f"{path.name}: {size} bytes{' (too large)' if size > MAX_BYTES else ''}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
