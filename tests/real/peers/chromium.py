"""Controls a headless Chromium with the DevTools protocol over a pipe, which requires no driver, library or port.

    with Chromium(program, directory) as browser:
        tab = browser.open("http://127.0.0.1:9380/")
        assert tab.evaluate("document.title") == "..."
        assert tab.console_errors == []

`console_errors` includes uncaught exceptions and Content Security Policy violations.
"""

from __future__ import annotations

import base64
import fcntl
import json
import os
import select
import shutil
import signal
import time
from contextlib import suppress
from pathlib import Path
from types import TracebackType
from typing import Any, Self

_FLAGS = (
    "--headless=new",
    "--no-sandbox",  # tests run as root in containers; the pages are our own
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--disable-dev-shm-usage",
    "--disable-extensions",
    "--hide-scrollbars",
    "--force-color-profile=srgb",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1, EXCLUDE localhost",
    "--remote-debugging-pipe",
)
_DEADLINE_SECONDS = 60.0
_NAVIGATION_ERRORS = ("Cannot find context", "context was destroyed", "navigated or closed")
"""Errors that the browser returns for a command that arrives during a navigation."""


def find_chromium() -> Path | None:
    """Return the browser from PATH or from the tools directory, or None if neither is installed."""
    tools = Path(os.environ.get("ETCD_DR_TOOLS_DIR") or ".tools").absolute()
    names = ("chromium", "chromium-browser", "google-chrome")
    search_path = f"{os.environ.get('PATH', '')}:{tools / 'bin'}"
    program = next((path for name in names if (path := shutil.which(name, path=search_path))), None)
    return Path(program) if program else None


class Chromium:
    """A browser process with an empty profile in `directory`."""

    def __init__(self, program: Path, directory: Path) -> None:
        self._profile = directory / "chromium-profile"
        self._log = directory / "chromium.log"
        self._program = program
        self._last_command_id = 0
        self._pending = b""
        self._events: list[dict[str, Any]] = []

    def __enter__(self) -> Self:
        # The browser reads commands from descriptor 3 and writes responses to descriptor 4. Move the pipes to higher
        # numbers, so that dup2 does not overwrite them.
        browser_input, self._command_pipe = (_move_descriptor(descriptor) for descriptor in os.pipe())
        self._response_pipe, browser_output = (_move_descriptor(descriptor) for descriptor in os.pipe())
        command = [str(self._program), *_FLAGS, f"--user-data-dir={self._profile}", "about:blank"]
        flags = os.O_WRONLY | os.O_CREAT | os.O_TRUNC
        self._pid = os.posix_spawn(
            self._program,
            command,
            os.environ,
            file_actions=[
                (os.POSIX_SPAWN_DUP2, browser_input, 3),
                (os.POSIX_SPAWN_DUP2, browser_output, 4),
                (os.POSIX_SPAWN_OPEN, 1, str(self._log), flags, 0o600),
                (os.POSIX_SPAWN_DUP2, 1, 2),
            ],
            setsid=True,
        )
        os.close(browser_input)
        os.close(browser_output)
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        with suppress(Exception):
            self.send("Browser.close")
        deadline = time.monotonic() + 10
        while os.waitpid(self._pid, os.WNOHANG) == (0, 0) and time.monotonic() < deadline:
            time.sleep(0.02)
        with suppress(ProcessLookupError):
            os.killpg(self._pid, signal.SIGKILL)  # the group contains only the browser's processes (setsid)
        with suppress(ChildProcessError):
            os.waitpid(self._pid, 0)
        os.close(self._command_pipe)
        os.close(self._response_pipe)

    def open(self, url: str, *, width: int = 1200, height: int = 900, scale: float = 1.0, dark: bool = False) -> Tab:
        """Return a tab that has loaded `url`. `scale` is the number of device pixels per CSS pixel."""
        target = self.send("Target.createTarget", url="about:blank")["targetId"]
        session = self.send("Target.attachToTarget", targetId=target, flatten=True)["sessionId"]
        tab = Tab(self, session)
        for domain in ("Page", "Runtime", "Log", "Network", "Accessibility"):
            tab.send(f"{domain}.enable")
        tab.send("Page.setLifecycleEventsEnabled", enabled=True)
        tab.send(
            "Emulation.setDeviceMetricsOverride",
            width=width,
            height=height,
            deviceScaleFactor=scale,
            mobile=width < 600,
        )
        scheme = {"name": "prefers-color-scheme", "value": "dark" if dark else "light"}
        tab.send("Emulation.setEmulatedMedia", features=[scheme])
        tab.navigate(url)
        return tab

    def send(self, method: str, *, session: str = "", **parameters: Any) -> dict[str, Any]:
        """Send a command and return its result. Raises RuntimeError if it fails, or TimeoutError."""
        self._last_command_id += 1
        command_id = self._last_command_id
        message: dict[str, Any] = {"id": command_id, "method": method, "params": parameters}
        if session:
            message["sessionId"] = session
        os.write(self._command_pipe, json.dumps(message).encode() + b"\0")
        deadline = time.monotonic() + _DEADLINE_SECONDS
        while True:
            response = self.receive(deadline)
            if response.get("id") == command_id:
                if "error" in response:
                    raise RuntimeError(f"{method}: {response['error']['message']}")
                return dict(response["result"])
            self._events.append(response)

    def receive(self, deadline: float) -> dict[str, Any]:
        """Return the next message from the browser."""
        while b"\0" not in self._pending:
            ready, _, _ = select.select([self._response_pipe], [], [], max(0.0, deadline - time.monotonic()))
            chunk = os.read(self._response_pipe, 1 << 20) if ready else b""
            if not chunk:
                log = self._log.read_text(errors="replace")[-2000:]
                raise TimeoutError(f"the browser did not respond: {log}")
            self._pending += chunk
        body, _, self._pending = self._pending.partition(b"\0")
        return dict(json.loads(body))

    def pop_events(self, session: str) -> list[dict[str, Any]]:
        """Remove and return the buffered events of a tab."""
        events = [event for event in self._events if event.get("sessionId") == session]
        self._events = [event for event in self._events if event.get("sessionId") != session]
        return events


def _move_descriptor(descriptor: int) -> int:
    """Move a file descriptor to a number of at least 10, and return the new descriptor."""
    moved = fcntl.fcntl(descriptor, fcntl.F_DUPFD_CLOEXEC, 10)
    os.close(descriptor)
    return moved


class Tab:
    """One page in the browser."""

    def __init__(self, browser: Chromium, session: str) -> None:
        self._browser = browser
        self._session = session
        self._console_errors: list[str] = []
        self._loaded: set[str] = set()

    def send(self, method: str, **parameters: Any) -> dict[str, Any]:
        result = self._browser.send(method, session=self._session, **parameters)
        for event in self._browser.pop_events(self._session):
            self._handle_event(event)
        return result

    def navigate(self, url: str) -> None:
        """Navigate to the URL and wait for its load event. Load events of earlier pages are ignored."""
        self._wait_for_load(self.send("Page.navigate", url=url)["loaderId"])

    def evaluate(self, expression: str) -> Any:
        """Evaluate a JavaScript expression, and return its JSON value."""
        response = self.send("Runtime.evaluate", expression=expression, returnByValue=True, awaitPromise=True)
        if "exceptionDetails" in response:
            raise RuntimeError(f"{expression}: {response['exceptionDetails']}")
        return response["result"].get("value")

    def wait_for(self, expression: str, *, seconds: float = 40.0) -> None:
        """Poll every 100 ms until the expression is true."""
        deadline = time.monotonic() + seconds
        while not self._is_true(expression):
            assert time.monotonic() < deadline, (
                f"timed out waiting for {expression}\n{self.evaluate('document.body.innerText')}"
            )
            time.sleep(0.1)

    def _is_true(self, expression: str) -> bool:
        try:
            return bool(self.evaluate(expression))
        except RuntimeError as error:
            if not any(message in str(error) for message in _NAVIGATION_ERRORS):
                raise
            return False

    def disable_scripts(self) -> None:
        """Disable the page's scripts, starting with the next navigation."""
        self.send("Emulation.setScriptExecutionDisabled", value=True)

    def press(self, key: str) -> None:
        """Press and release the Tab or Enter key."""
        code = {"Tab": 9, "Enter": 13}[key]
        text = {"text": "\r"} if key == "Enter" else {}
        for kind in ("keyDown", "keyUp"):
            self.send(
                "Input.dispatchKeyEvent",
                type=kind,
                key=key,
                code=key,
                windowsVirtualKeyCode=code,
                **(text if kind == "keyDown" else {}),
            )

    def screenshot(self, *, full_page: bool = False) -> bytes:
        """Return a PNG screenshot of the viewport or of the full page."""
        shot = self.send(
            "Page.captureScreenshot", format="png", captureBeyondViewport=full_page, **self._clip(full_page)
        )
        return base64.b64decode(shot["data"])

    @property
    def console_errors(self) -> list[str]:
        """Console errors and warnings, uncaught exceptions, and blocked resources."""
        self.evaluate("1")
        return list(self._console_errors)

    def roles(self) -> list[tuple[str, str]]:
        """Return the role and the name of each node in the accessibility tree."""
        nodes = self.send("Accessibility.getFullAXTree")["nodes"]
        return [
            (node["role"]["value"], node.get("name", {}).get("value", ""))
            for node in nodes
            if not node.get("ignored") and "role" in node
        ]

    def _clip(self, full_page: bool) -> dict[str, Any]:
        if not full_page:
            return {}
        size = self.send("Page.getLayoutMetrics")["cssContentSize"]
        return {"clip": {"x": 0, "y": 0, "width": size["width"], "height": size["height"], "scale": 1}}

    def _wait_for_load(self, loader_id: str) -> None:
        deadline = time.monotonic() + _DEADLINE_SECONDS
        while loader_id not in self._loaded:
            assert time.monotonic() < deadline, "the page never loaded"
            event = self._browser.receive(deadline)
            if event.get("sessionId") == self._session:
                self._handle_event(event)

    def _handle_event(self, event: dict[str, Any]) -> None:
        parameters = event.get("params", {})
        match event.get("method"):
            case "Page.lifecycleEvent" if parameters["name"] == "load":
                self._loaded.add(parameters["loaderId"])
            case "Runtime.consoleAPICalled" if parameters["type"] in ("error", "warning", "assert"):
                self._console_errors.append(" ".join(str(arg.get("value", arg)) for arg in parameters["args"]))
            case "Runtime.exceptionThrown":
                self._console_errors.append(str(parameters["exceptionDetails"]))
            case "Log.entryAdded" if parameters["entry"]["level"] in ("error", "warning"):
                self._console_errors.append(f"{parameters['entry']['text']} {parameters['entry'].get('url', '')}")
            case _:
                pass
