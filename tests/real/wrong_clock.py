"""Runs a Python program with a shifted wall clock.

Usage: wrong_clock.py FILE PROGRAM [ARGUMENT...]

FILE contains the offset in seconds, and can change while the program runs.
"""

import datetime
import runpy
import sys
from pathlib import Path

_real_datetime = datetime.datetime
_offset_file = Path(sys.argv[1])


class _AnyDatetime(type):
    def __instancecheck__(cls, instance: object) -> bool:
        return isinstance(instance, _real_datetime)


class _WrongDatetime(_real_datetime, metaclass=_AnyDatetime):
    @classmethod
    def now(cls, tz: datetime.tzinfo | None = None) -> datetime.datetime:  # type: ignore[override]
        return _real_datetime.now(tz) + datetime.timedelta(seconds=float(_offset_file.read_text() or 0))


if __name__ == "__main__":
    datetime.datetime = _WrongDatetime  # type: ignore[misc]
    sys.argv = sys.argv[2:]
    runpy.run_path(sys.argv[0], run_name="__main__")
