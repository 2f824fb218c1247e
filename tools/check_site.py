"""Check that the built documentation site works without network access: `python -m tools.check_site`.

A page can load a remote resource in two ways. Its markup can contain the URL, or it can contain an element for which
the theme's script downloads a library or queries an API.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Iterator
from pathlib import Path

SITE = Path(__file__).resolve().parents[1] / "site"
_REMOTE = r"(?:https?:)?//"
_REMOTE_STYLE = re.compile(rf"""(?:url\(|@import )["']?{_REMOTE}[^"')]*""")
_REMOTE_MARKUP = re.compile(
    rf"""
      <\w+\ [^>]*\b(?:src|srcset|poster|data)="{_REMOTE}[^"]*"
    | <link\ (?![^>]*rel="canonical")[^>]*href="{_REMOTE}[^"]*"
    # The theme downloads these libraries from a CDN.
    | <\w+\ [^>]*class="[^"]*\b(?:mermaid|glightbox|pyodide)\b[^"]*"
    # The theme requests the repository's statistics for this element.
    | <\w+\ [^>]*data-md-component="source"
    """,
    re.VERBOSE,
)


def remote_resources(site: Path) -> Iterator[tuple[Path, str]]:
    """Yield each file of the site that needs the network, with the text that causes the request."""
    for files, pattern in (("*.html", _REMOTE_MARKUP), ("*.css", _REMOTE_STYLE)):
        for file in sorted(site.rglob(files)):
            for text in pattern.findall(file.read_text(encoding="utf-8")):
                yield file, text


def main(site: Path = SITE) -> int:
    if not (site / "index.html").is_file():
        print(f"{site} contains no site. Run `make docs`.", file=sys.stderr)
        return 1
    resources = list(remote_resources(site))
    for file, text in resources:
        print(f"{file.relative_to(site)}: needs network access: {text}", file=sys.stderr)
    return 1 if resources else 0


if __name__ == "__main__":
    sys.exit(main())
