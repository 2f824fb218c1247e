"""Chooses the names of the files that suggested commands create."""

from __future__ import annotations

import os
from itertools import chain, count


def unused_file_name(stem: str, suffix: str) -> str:
    """Return a name that does not exist in the working directory, such as `value.bin` or `value-2.bin`."""
    names = chain([f"{stem}{suffix}"], (f"{stem}-{number}{suffix}" for number in count(2)))
    return next(name for name in names if not os.path.lexists(name))
