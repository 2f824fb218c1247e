"""The kubeadm and systemd tutorials, as commands that tests can run and output that they can compare."""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Mapping
from pathlib import Path

from real.doc_blocks import code_blocks

_PAGES = Path(__file__).parents[2] / "docs" / "getting-started"
_DURATION = re.compile(r"\b[\d.]+ (d|h|min|s)( \d+ (h|min|s))?\b")
_VARIABLE_PART = re.compile(r"\bage1\w+|\b[0-9a-f]{12,}\b|\d\w*([.:-]\w+)*( [kMG]?B\b)?")


def normalize(output: str) -> str:
    """Return the output on one line, with keys, IDs, numbers, times and durations masked."""
    output = re.sub(r"(?m)restorable *$", "consistent", output)  # The operator may drill its first snapshot.
    return " ".join(_VARIABLE_PART.sub("0", _DURATION.sub("0", output)).split())


def missing_lines(documented: str, actual: str) -> list[str]:
    """Return the documented lines that the actual output does not contain. `...` stands for omitted text."""
    actual = normalize(actual)
    return [line for line in documented.splitlines() if any(normalize(p) not in actual for p in line.split("..."))]


class Tutorial:
    """A tutorial page. `names` has one name for each `sh` block, in the order of the page."""

    def __init__(self, file_name: str, *names: str) -> None:
        page = _PAGES / file_name
        blocks = code_blocks(page)
        assert len(blocks) == len(names), f"{page} has {len(blocks)} sh blocks, but {__file__} names {len(names)}"
        self.commands = dict(zip(names, blocks, strict=True))
        self._outputs = code_blocks(page, "text")

    def follow(
        self, run: Callable[[str], str], *, before: Mapping[str, Callable[[], object]], absent: Collection[str] = ()
    ) -> None:
        """Run every block in order, and check that each documented output was printed by one of the blocks.

        `run` returns the output of a script, and fails if the script fails. `before` maps the name of a block to a
        manual step that the text describes, such as waiting. Documented lines that start with a name in `absent` are
        not expected.
        """
        assert before.keys() <= self.commands.keys()
        exports: list[str] = []  # the reader runs all blocks in the same shell
        printed = []
        for name, block in self.commands.items():
            if name in before:
                before[name]()
            printed.append(run("\n".join(["exec 2>&1", *exports, block])))
            exports += [line for line in block.splitlines() if line.startswith("export ")]
        print(*printed, sep="\n")
        outputs = [
            "\n".join(line for line in text.splitlines() if not line.startswith(tuple(absent)))
            for text in self._outputs
        ]
        mismatches = [min((missing_lines(output, text) for text in printed), key=len) for output in outputs]
        assert not any(mismatches), f"the tutorial shows lines that no command printed: {mismatches}"

    def real_restore(self) -> str:
        """Return the restore command that the tutorial tells the reader to run in an outage."""
        return self.commands["dry run"].replace(" --dry-run", "")


KUBEADM = Tutorial(
    "kubeadm.md",
    "install",
    "import image",
    "create key",
    "create credentials secret",
    "write values",
    "install chart",
    "list snapshots",
    "drill",
    "dry run",
)
SYSTEMD = Tutorial(
    "systemd.md",
    "install",
    "create key",
    "write credentials",
    "write configuration",
    "check configuration",
    "list members",
    "start service",
    "list snapshots",
    "drill",
    "dry run",
    "restart service",
)
