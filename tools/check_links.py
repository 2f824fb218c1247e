"""Check references to the project's own files and headings: `python -m tools.check_links`.

The documentation build checks only the links in docs/. This script also covers other Markdown files, links to the
GitHub repository, and paths such as docs/outage.md in source code, charts and deployment files.
"""

from __future__ import annotations

import re
import sys
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

from etcd_dr.adapters.manual_search import anchor, split_sections

ROOT = Path(__file__).resolve().parents[1]
_FOLDERS = ("charts", "deploy", "docs", "operator", "tests", "tools")
_SOURCE_FOLDERS = ("charts", "deploy", "operator", "tools")
_SOURCE_SUFFIXES = ("", ".json", ".proto", ".py", ".sh", ".tpl", ".txt", ".yaml")
_REPOSITORY = re.compile(r"https://github\.com/etcd-dr/etcd-dr/(?:blob|tree)/main/")
_LINK = re.compile(r"""\]\(([^)\s]+)\)|(?:src|srcset|href)="([^"\s]+)""")
_CODE = re.compile(r"^ *```.*?^ *```|`[^`\n]+`", re.DOTALL | re.MULTILINE)
_MANUAL_PATH = re.compile(r"(?<![\w/.-])docs/[\w/-]+\.md(?:#[\w-]+)?")


def links(page: Path) -> list[str]:
    prose = _CODE.sub("", page.read_text(encoding="utf-8"))
    return ["".join(groups) for groups in _LINK.findall(prose)]


def anchors(page: Path) -> set[str]:
    """Return the anchors of a page's headings. As on GitHub, duplicate headings get a numeric suffix."""
    counts = Counter(anchor(section.title) for section in split_sections("", page.read_text(encoding="utf-8")))
    return {f"{name}-{number}" if number else name for name, count in counts.items() for number in range(count)}


def broken_links(root: Path) -> Iterator[tuple[Path, str]]:
    pages = [*root.glob("*.md"), *(page for folder in _FOLDERS for page in (root / folder).rglob("*.md"))]
    for page in sorted(pages):
        for link in links(page):
            if repository := _REPOSITORY.match(link):
                is_valid = _exists(root, link[repository.end() :])
            elif link.startswith("#"):
                is_valid = link[1:] in anchors(page)
            else:
                is_valid = bool(re.match(r"\w+:", link)) or _exists(page.parent, link)
            if not is_valid:
                yield page, link
    for source in _source_files(root):
        text = _REPOSITORY.sub(" ", source.read_text(encoding="utf-8", errors="replace"))
        yield from ((source, path) for path in _MANUAL_PATH.findall(text) if not _exists(root, path))


def _source_files(root: Path) -> list[Path]:
    paths = (path for folder in _SOURCE_FOLDERS for path in (root / folder).rglob("*"))
    return sorted(path for path in paths if path.suffix in _SOURCE_SUFFIXES and path.is_file())


def _exists(directory: Path, link: str) -> bool:
    path, _, fragment = link.partition("#")
    target = directory / path
    if not fragment:
        return target.exists()
    return target.is_file() and fragment in anchors(target)


def main(root: Path = ROOT) -> int:
    broken = list(broken_links(root))
    for file, link in broken:
        print(f"{file.relative_to(root)}: broken link: {link}", file=sys.stderr)
    return 1 if broken else 0


if __name__ == "__main__":
    sys.exit(main())
