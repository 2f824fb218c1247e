"""Read the code blocks of a Markdown page, so that tests can run the documented commands as they are written."""

from __future__ import annotations

import textwrap
from pathlib import Path

from tools.suite_passes import CODE_BLOCK


def code_blocks(page: Path, language: str = "sh") -> list[str]:
    """Return the page's fenced code blocks in a language, in order. Blocks inside lists are dedented.

    `make test-all` repeats the caller's tests if the page's code blocks change, but not if only its prose changes.
    """
    matches = CODE_BLOCK.finditer(page.read_text("utf-8"))
    return [textwrap.dedent(match["code"]) for match in matches if match["language"] == language]
