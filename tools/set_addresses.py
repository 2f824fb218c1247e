"""Replace the addresses of the project's GitHub repository and image registry in all tracked files.

    python -m tools.set_addresses --repository OWNER/NAME --registry HOST/PATH

The current addresses are read from the checkout, so the command can be run again after a move. It also removes the
warnings that the addresses are placeholders. Identifiers, such as the API group etcd-dr.io, do not change.
"""

from __future__ import annotations

import argparse
import re
import sys
from dataclasses import dataclass
from pathlib import Path

from .process import ToolError, log, run

_PROJECT = Path(__file__).resolve().parents[1]
_REPOSITORY = re.compile(r"[A-Za-z0-9][A-Za-z0-9-]*/[\w.-]*\w(?<!\.git)", re.ASCII)
_REGISTRY = re.compile(r"[a-z0-9][a-z0-9.-]*(:\d+)?(/[a-z0-9]+([._-]+[a-z0-9]+)*)+")
_PLACEHOLDER_WARNING = re.compile(r"^> \*\*Warning:\*\* etcd-dr is not published yet\..*\n(>.*\n)*\n", re.MULTILINE)


@dataclass(frozen=True, slots=True)
class Addresses:
    """A GitHub repository as OWNER/NAME, and the part of the image name before `/etcd-dr`."""

    repository: str
    registry: str

    @property
    def owner(self) -> str:
        return self.repository.partition("/")[0]


def read_addresses(project: Path) -> Addresses:
    """Return the addresses that a checkout uses. Raises ToolError if one is missing."""
    return Addresses(
        repository=_read_value(project / "tools" / "bill_of_materials.py", prefix='_SOURCE = "https://github.com/'),
        registry=_read_value(project / "Makefile", prefix="REGISTRY ?= "),
    )


def _read_value(file: Path, *, prefix: str) -> str:
    for line in file.read_text(encoding="utf-8").splitlines():
        if line.startswith(prefix):
            return line.removeprefix(prefix).strip(' "')
    raise ToolError(f"cannot read the current address: no line in {file} starts with {prefix!r}")


def replace_addresses(text: str, old: Addresses, new: Addresses) -> str:
    """Return the text with the new addresses. The owner's other repositories keep their addresses."""
    github = r"(github\\?\.com/)"  # The dot is escaped if the address is part of a regular expression.
    replacements = {
        rf"{github}{re.escape(old.repository)}(?![\w-])": rf"\g<1>{new.repository}",
        rf"{github}{re.escape(old.owner)}(?![\w/-])": rf"\g<1>{new.owner}",
        rf"(?<![\w.-]){re.escape(old.registry)}(?![\w-])": new.registry,
    }
    for pattern, replacement in replacements.items():
        text = re.sub(pattern, replacement, text)
    return _PLACEHOLDER_WARNING.sub("", text)


def set_addresses(project: Path, new: Addresses) -> list[Path]:
    """Rewrite the tracked text files of a checkout, and return the files that changed."""
    old = read_addresses(project)
    changed = []
    for name in run("git", "ls-files", "-z", cwd=project).split("\0"):
        file = project / name
        if file.is_symlink() or not file.is_file():
            continue
        try:
            text = file.read_bytes().decode()
        except UnicodeDecodeError:
            continue
        replaced = replace_addresses(text, old, new)
        if replaced != text:
            file.write_bytes(replaced.encode())
            changed.append(file)
    return changed


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="python -m tools.set_addresses", description="Replace the repository and registry addresses."
    )
    parser.add_argument("--repository", required=True, metavar="OWNER/NAME", help="the repository on GitHub")
    parser.add_argument("--registry", required=True, metavar="HOST/PATH", help="the image name without /etcd-dr")
    options = parser.parse_args()
    if not _REPOSITORY.fullmatch(options.repository):
        parser.error(f"--repository must have the form OWNER/NAME, not {options.repository!r}")
    if not _REGISTRY.fullmatch(options.registry):
        parser.error(f"--registry must have the form HOST/PATH in lowercase, not {options.registry!r}")
    try:
        changed = set_addresses(_PROJECT, Addresses(options.repository, options.registry))
    except ToolError as error:
        log(str(error))
        return 1
    log(f"files changed: {len(changed)}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
