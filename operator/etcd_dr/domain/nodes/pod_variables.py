"""Expands the variable references in a container's command and environment."""

from __future__ import annotations

import re
from collections.abc import Mapping

_REFERENCE = re.compile(r"\$\$|\$\((\w+)\)")


def expand_references(text: str, environment: Mapping[str, str]) -> str:
    """Expand `$(NAME)` references as the kubelet does. Unknown references are kept, and `$$` becomes `$`."""
    return _REFERENCE.sub(lambda match: environment.get(match[1], match[0]) if match[1] else "$", text)
