"""Compares the JSON output of commands with the documented examples.

The examples are in answers.json, from which docs/reference/json-output.md is generated. In that file, a value such as
`"<snapshot>"` refers to a shared object, and the key `"..."` includes all keys of another object.

If a command prints a new key, its test fails. Run the test with RECORD=1 to add the key to answers.json, and then run
`make pages`. A removed key always fails the test, because the output is a stable interface.
"""

from __future__ import annotations

import json
import os
import re
from collections.abc import Iterable, Iterator
from typing import Any

from tools.json_output_page import EVIDENCE, RECORDED_OUTPUT

_FREE_FORM_MAPPINGS = frozenset({"context", "evidence", "labels", "libraries", "other_changes", "parameters"})
"""Mappings whose keys are data, and are therefore not compared."""


def _read_recorded_output() -> dict[str, Any]:
    recorded: dict[str, Any] = json.loads(RECORDED_OUTPUT.read_text(encoding="utf-8"))
    return recorded


def examples(*, with_objects: bool = False) -> dict[str, Any]:
    """Return the examples by command name, with references expanded. `with_objects` adds the shared objects."""
    by_name = {name: example for names, example in _read_recorded_output().items() for name in names.split(", ")}
    return {
        name: _expand_references(example, by_name)
        for name, example in by_name.items()
        if with_objects or name[0] != "<"
    }


def _expand_references(value: Any, by_name: dict[str, Any]) -> Any:
    if isinstance(value, dict):
        included = _expand_references(by_name[value["..."]], by_name) if "..." in value else {}
        return included | {key: _expand_references(item, by_name) for key, item in value.items() if key != "..."}
    if isinstance(value, list):
        return [_expand_references(item, by_name) for item in value]
    return _expand_references(by_name[value], by_name) if isinstance(value, str) and value.startswith("<") else value


def differences(documented: Any, printed: Any, *, at: str = "") -> Iterator[str]:
    """Yield a message for each key or type that differs. Null values and empty lists are not compared."""
    if isinstance(documented, dict) and isinstance(printed, dict):
        for key in sorted(set(documented) ^ set(printed)):
            if key in documented:
                yield f"{at}.{key} is documented, not printed"
            elif not (os.environ.get("RECORD") and _record_key(documented, key, printed[key])):
                yield f"{at}.{key} is printed, not documented: run this test with RECORD=1, then make pages"
        for key in set(documented) & set(printed) - _FREE_FORM_MAPPINGS:
            yield from differences(documented[key], printed[key], at=f"{at}.{key}")
    elif isinstance(documented, list) and isinstance(printed, list):
        for item in printed if documented else ():
            yield from differences(documented[0], item, at=f"{at}[]")
    elif _json_type(documented) != _json_type(printed) and None not in (documented, printed):
        yield f"{at} is documented as {_json_type(documented)} and printed as {_json_type(printed)}"


def undocumented_evidence(code: str, keys: Iterable[str]) -> set[str]:
    """Return the evidence keys that are not documented for a finding code. Member names count as `<member>`."""
    documented: dict[str, list[str]] = json.loads(EVIDENCE.read_text(encoding="utf-8"))
    unknown = {re.sub(r"^m\d+$", "<member>", key) for key in keys} - set(documented.get(code, ()))
    if unknown and os.environ.get("RECORD"):
        documented[code] = sorted({*documented.get(code, ()), *unknown})
        EVIDENCE.write_text(json.dumps(dict(sorted(documented.items())), indent=2) + "\n", encoding="utf-8")
        return set()
    return unknown


def _record_key(documented: dict[str, Any], key: str, value: Any) -> bool:
    """Add a key to the recorded object that has the same keys as `documented`. Return whether that object exists."""
    recorded = _read_recorded_output()
    by_name = {name: example for names, example in recorded.items() for name in names.split(", ")}
    target = next(
        (item for item in _nested_objects(recorded) if set(_expand_references(item, by_name)) == set(documented)), None
    )
    if target is None:
        return False
    target[key] = _as_example(value)
    RECORDED_OUTPUT.write_text(json.dumps(recorded, indent=2, ensure_ascii=False) + "\n", encoding="utf-8")
    return True


def _nested_objects(value: Any) -> Iterator[dict[str, Any]]:
    """Yield all JSON objects in a value. Keys are visited in reverse, so that the shared objects come first."""
    if isinstance(value, dict):
        yield value
        for item in reversed(value.values()):
            yield from _nested_objects(item)
    elif isinstance(value, list):
        for item in value:
            yield from _nested_objects(item)


def _as_example(value: Any) -> Any:
    """Shorten lists to one entry, and replace the paths of temporary directories."""
    if isinstance(value, dict):
        return {key: _as_example(item) for key, item in value.items()}
    if isinstance(value, list):
        return [_as_example(item) for item in value[:1]]
    return "…" if isinstance(value, str) and "/pytest-" in value else value


def _json_type(value: Any) -> str:
    return "number" if isinstance(value, int | float) and not isinstance(value, bool) else type(value).__name__
