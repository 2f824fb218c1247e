"""Declares a command-line option on the dataclass field that receives its value.

    exact: Annotated[bool, Flag("--exact", "Restore the data exactly.")] = False

The field's type decides the kind of option: `bool` takes no value, `tuple[str, ...]` can be repeated, `int` is a
number, and `Path` is a path. The command line (`cli/parameters.py`), the printed commands and the spec of a custom
resource are derived from these declarations.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import KW_ONLY, dataclass
from types import UnionType
from typing import Annotated, Any, get_args, get_origin, get_type_hints

from etcd_dr.hints import format_flags

TIME_FORMATS = "such as 10:42, 10m (ago) or 2026-08-20T03:00:00Z"
TRUST_UNSIGNED_HELP = "Use this snapshot even if it has no trusted signature. Can be repeated."


@dataclass(frozen=True, slots=True)
class SpecField:
    """The field of a custom resource that sets an option. `description` defaults to the help of the flag."""

    name: str
    description: str = ""
    max_length: int = 253


@dataclass(frozen=True, slots=True)
class Flag:
    """A command-line option.

    Attributes:
        name: The spelling in printed commands.
        spellings: All spellings in the order of the help, if there are several. Former names belong in `renamed.py`.
        default_text: Describes in the help what happens without the option.
    """

    name: str
    help: str
    _: KW_ONLY
    metavar: str | None = None
    spellings: tuple[str, ...] = ()
    default_text: str | None = None
    spec: SpecField | None = None


@dataclass(frozen=True, slots=True)
class FlagField:
    """A dataclass field that declares a flag."""

    name: str
    annotation: Any
    flag: Flag

    @property
    def is_switch(self) -> bool:
        return self.annotation is bool

    @property
    def is_repeatable(self) -> bool:
        return get_origin(self.annotation) is tuple

    @property
    def value_type(self) -> Any:
        """The type of one value, such as `int` for `int | None`."""
        is_wrapped = self.is_repeatable or isinstance(self.annotation, UnionType)
        return get_args(self.annotation)[0] if is_wrapped else self.annotation


def flag_fields(options_class: type, *, first: Sequence[str] = ()) -> list[FlagField]:
    """Return the fields that declare a flag: those named in `first`, and then the others in declaration order."""
    declared = {}
    for name, annotation in get_type_hints(options_class, include_extras=True).items():
        if get_origin(annotation) is Annotated:
            declared[name] = FlagField(name, *get_args(annotation))
    leading = [declared.pop(name) for name in first]
    return [*leading, *declared.values()]


def format_fields(options: object, fields: Iterable[FlagField]) -> str:
    """Return the flags that give these fields their values in `options`. Each flag is preceded by a space."""
    return format_flags({field.flag.name: getattr(options, field.name) for field in fields})
