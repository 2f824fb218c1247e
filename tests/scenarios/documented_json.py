"""The JSON answers that are promised, and whether an answer has the same keys.

- They are recorded in answers.json, from which docs/reference/json-output.md is made: `"<snapshot>"` stands for an object
  that several have, `"..."` for all keys of another one.
- A new key fails the test of its answer. Run that test with RECORD=1, which writes the key with its value into
  answers.json, and then `make pages`. A key that is gone stays a failure: it was promised.
"""

from __future__ import annotations

import json
import os
import re
from collections.abc import Iterable, Iterator
from typing import Any

from tools.json_output_page import EVIDENCE, RECORDED_OUTPUT

_FREE = frozenset({"context", "evidence", "labels", "libraries", "parameters"})
"""Mappings whose keys are data."""


def recorded() -> dict[str, Any]:
    """Return the record as it is."""
    answers: dict[str, Any] = json.loads(RECORDED_OUTPUT.read_text(encoding="utf-8"))
    return answers


def examples(*, with_objects: bool = False) -> dict[str, Any]:
    """Return the recorded answers by the name of their command, with all common objects written out."""
    found = {name: answer for names, answer in recorded().items() for name in names.split(", ")}
    return {name: _whole(answer, found) for name, answer in found.items() if with_objects or name[0] != "<"}


def _whole(value: Any, found: dict[str, Any]) -> Any:
    """Return an example with `"<snapshot>"` and the like written out; `"..."` adds the keys of another object."""
    if isinstance(value, dict):
        others = _whole(found[value["..."]], found) if "..." in value else {}
        return others | {key: _whole(each, found) for key, each in value.items() if key != "..."}
    if isinstance(value, list):
        return [_whole(each, found) for each in value]
    return _whole(found[value], found) if isinstance(value, str) and value.startswith("<") else value


def differences(documented: Any, printed: Any, *, at: str = "") -> Iterator[str]:
    """Yield every key that only one of the two has. What is null or empty on one side cannot be compared."""
    if isinstance(documented, dict) and isinstance(printed, dict):
        for key in sorted(set(documented) ^ set(printed)):
            if key in documented:
                yield f"{at}.{key} is documented, not printed"
            elif not (os.environ.get("RECORD") and _record(documented, key, printed[key])):
                yield f"{at}.{key} is printed, not documented: run this test with RECORD=1, then make pages"
        for key in set(documented) & set(printed) - _FREE:
            yield from differences(documented[key], printed[key], at=f"{at}.{key}")
    elif isinstance(documented, list) and isinstance(printed, list):
        for each in printed if documented else ():
            yield from differences(documented[0], each, at=f"{at}[]")
    elif _kind(documented) != _kind(printed) and None not in (documented, printed):
        yield f"{at} is documented as {_kind(documented)} and printed as {_kind(printed)}"


def undocumented_evidence(code: str, keys: Iterable[str]) -> set[str]:
    """Return which keys of a finding's evidence are not promised for its code; those named after members are `<member>`."""
    documented: dict[str, list[str]] = json.loads(EVIDENCE.read_text(encoding="utf-8"))
    unknown = {re.sub(r"^m\d+$", "<member>", key) for key in keys} - set(documented.get(code, ()))
    if unknown and os.environ.get("RECORD"):
        documented[code] = sorted({*documented.get(code, ()), *unknown})
        EVIDENCE.write_text(json.dumps(dict(sorted(documented.items())), indent=2) + "\n", encoding="utf-8")
        return set()
    return unknown


def _record(beside: dict[str, Any], key: str, value: Any) -> bool:
    """Write a new key into the recorded object that has the same keys as `beside`, and say whether there is one."""
    answers = recorded()
    found = {name: answer for names, answer in answers.items() for name in names.split(", ")}
    home = next((each for each in _objects(answers) if set(_whole(each, found)) == set(beside)), None)
    if home is None:
        return False
    home[key] = _short(value)
    RECORDED_OUTPUT.write_text(json.dumps(answers, indent=2, ensure_ascii=False) + "\n", encoding="utf-8")
    return True


def _objects(value: Any) -> Iterator[dict[str, Any]]:
    """Yield every object in a value, those that several answers have first."""
    if isinstance(value, dict):
        yield value
    for each in reversed(value.values()) if isinstance(value, dict) else value if isinstance(value, list) else ():
        yield from _objects(each)


def _short(value: Any) -> Any:
    """Return a value as an example: one entry of a list, and no directory of a test."""
    if isinstance(value, dict):
        return {key: _short(each) for key, each in value.items()}
    if isinstance(value, list):
        return [_short(each) for each in value[:1]]
    return "…" if isinstance(value, str) and "/pytest-" in value else value


def _kind(value: Any) -> str:
    return "number" if isinstance(value, int | float) and not isinstance(value, bool) else type(value).__name__
