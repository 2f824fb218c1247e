"""The documentation site must not load anything from the network."""

from __future__ import annotations

from pathlib import Path

import pytest

from tools.check_site import main

LOCAL_PAGE = """
<link rel="stylesheet" href="../site.css">
<link rel="canonical" href="https://example.org/outage/">
<img alt="Status" src="images/status.png">
<a href="https://example.org/">A link loads nothing.</a>
<code>&lt;img src="https://example.org/a.png"&gt;</code>
"""


def test_accepts_local_resources_and_links_to_other_sites(tmp_path: Path) -> None:
    (tmp_path / "index.html").write_text(LOCAL_PAGE)
    (tmp_path / "site.css").write_text("""a { mask: url("data:image/svg+xml,<svg xmlns='http://www.w3.org/'/>") }""")

    assert main(tmp_path) == 0


@pytest.mark.parametrize(
    ("file", "text"),
    [
        ("page.html", '<script defer src="https://example.org/a.js"></script>'),
        ("page.html", '<img src="//example.org/a.png">'),
        ("page.html", '<link rel="stylesheet" href="https://example.org/font.css">'),
        ("page.html", '<pre class="mermaid"><code>flowchart TD</code></pre>'),
        ("page.html", '<a href="https://example.org/" class="md-source" data-md-component="source">'),
        ("site.css", "@font-face { src: url(https://example.org/font.woff2) }"),
        ("site.css", '@import "https://example.org/font.css";'),
    ],
)
def test_reports_a_remote_resource(tmp_path: Path, capsys: pytest.CaptureFixture[str], file: str, text: str) -> None:
    (tmp_path / "index.html").write_text(LOCAL_PAGE)
    (tmp_path / file).write_text(text)

    assert main(tmp_path) == 1
    assert capsys.readouterr().err.startswith(f"{file}: needs network access: ")


def test_fails_if_the_site_was_not_built(tmp_path: Path) -> None:
    assert main(tmp_path) == 1
