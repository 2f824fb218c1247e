"""Parses YAML with limits on nesting and size. All YAML input goes through this module.

The limits apply to the document with its aliases expanded, and are checked before any value is constructed. A merge key
counts like any other key. Callers can therefore traverse or print a result without limits of their own.

Invalid input always raises `yaml.YAMLError`.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

import yaml

MAX_DEPTH = 100
MAX_NODES = 200_000
MAX_CHARACTERS = 16_000_000
_MAX_NUMBER_LENGTH = 300  # Converting a number takes quadratic time, and a longer one can overflow a float.
_BUILTIN_ERRORS = (ValueError, TypeError, AttributeError, LookupError, OverflowError)
"""PyYAML raises these for some invalid input, such as `!!timestamp now`. Their messages can contain a secret."""


class YamlLimitExceeded(yaml.MarkedYAMLError):
    """The text may be valid YAML, but it is too large or too deeply nested."""

    def __str__(self) -> str:
        return f"line {self.problem_mark.line + 1}: {self.problem}" if self.problem_mark else str(self.problem)


@dataclass(frozen=True, slots=True)
class _Size:
    """The size of a node with its aliases expanded."""

    nodes: int
    characters: int
    depth: int


class LimitedLoader(yaml.SafeLoader):
    """A safe loader that enforces the limits. Subclasses can change how scalars are interpreted."""

    def __init__(self, stream: str | bytes) -> None:
        super().__init__(stream)
        self._nodes = 0
        self._characters = 0
        self._depth = 0
        self._deepest = 0  # The greatest depth reached inside the current node.
        self._anchor_sizes: dict[yaml.Node | None, _Size] = {}

    def compose_node(self, parent: yaml.Node | None, index: int) -> yaml.Node | None:
        event = self.peek_event()  # type: ignore[no-untyped-call]  # has no types
        if isinstance(event, yaml.AliasEvent):
            node = super().compose_node(parent, index)
            if node not in self._anchor_sizes:
                raise _limit_error("an alias refers to a value that contains the alias", event)
            self._count(self._anchor_sizes[node], event)
            return node

        before = _Size(self._nodes, self._characters, self._deepest)
        self._deepest = 0
        characters = len(event.value) if isinstance(event, yaml.ScalarEvent) else 0
        self._count(_Size(nodes=1, characters=characters, depth=1), event)
        self._depth += 1
        node = super().compose_node(parent, index)
        self._depth -= 1
        if event.anchor is not None:
            self._anchor_sizes[node] = _Size(
                self._nodes - before.nodes, self._characters - before.characters, self._deepest - self._depth
            )
        self._deepest = max(self._deepest, before.depth)
        return node

    def _count(self, size: _Size, event: yaml.Event) -> None:
        self._nodes += size.nodes
        self._characters += size.characters
        self._deepest = max(self._deepest, self._depth + size.depth)
        if self._deepest > MAX_DEPTH:
            raise _limit_error(f"values are nested more than {MAX_DEPTH} levels deep", event)
        if self._nodes > MAX_NODES:
            raise _limit_error(f"there are more than {MAX_NODES:,} keys and values after expanding aliases", event)
        if self._characters > MAX_CHARACTERS:
            raise _limit_error(f"there are more than {MAX_CHARACTERS:,} characters after expanding aliases", event)

    def construct_object(self, node: yaml.Node, deep: bool = False) -> Any:  # noqa: FBT001 - PyYAML's signature
        try:
            return super().construct_object(node, deep=deep)
        except yaml.YAMLError:
            raise
        except _BUILTIN_ERRORS as error:
            problem = f"the value is not a valid {node.tag.rpartition(':')[2]}"
            raise yaml.MarkedYAMLError(problem=problem, problem_mark=node.start_mark) from error

    def construct_number(self, node: yaml.ScalarNode) -> int | float | str:
        text = self.construct_scalar(node)
        if len(text) > _MAX_NUMBER_LENGTH:
            raise _limit_error(f"a number has more than {_MAX_NUMBER_LENGTH} digits", node)
        if ":" in text:  # Neither YAML 1.2 nor Go's parser has the base 60 numbers of YAML 1.1.
            return text
        return self.construct_yaml_float(node) if node.tag.endswith("float") else self.construct_yaml_int(node)

    def construct_text(self, node: yaml.ScalarNode) -> str:
        # JSON escapes a character outside the BMP as a surrogate pair, which PyYAML reads as two characters.
        return self.construct_scalar(node).encode("utf-16-le", "surrogatepass").decode("utf-16-le", "surrogatepass")


LimitedLoader.add_constructor("tag:yaml.org,2002:int", LimitedLoader.construct_number)
LimitedLoader.add_constructor("tag:yaml.org,2002:float", LimitedLoader.construct_number)
LimitedLoader.add_constructor("tag:yaml.org,2002:str", LimitedLoader.construct_text)


def _limit_error(problem: str, place: Any) -> YamlLimitExceeded:
    return YamlLimitExceeded(problem=problem, problem_mark=place.start_mark)


def load_documents(text: str | bytes, loader_class: type[LimitedLoader] = LimitedLoader) -> Iterator[Any]:
    """Yield the documents of a YAML stream. The limits apply to all documents together."""
    loader = loader_class(text)
    try:
        while loader.check_data():  # type: ignore[no-untyped-call]  # has no types
            yield loader.get_data()
    except yaml.YAMLError:
        raise
    except _BUILTIN_ERRORS as error:
        raise yaml.MarkedYAMLError(problem="the value is malformed", problem_mark=loader.get_mark()) from error
    finally:
        loader.dispose()


def load_yaml(text: str | bytes) -> Any:
    """Return the only document of a YAML stream, or None if the stream is empty."""
    documents = list(load_documents(text))
    if len(documents) > 1:
        raise yaml.YAMLError("expected a single document in the stream")
    return documents[0] if documents else None


def exceeded_limit(error: BaseException) -> str:
    """Return a message suffix that names the exceeded limit, or an empty string for any other error.

    Unlike the parser's other messages, the suffix never quotes the input, so it is safe for files with secrets.
    """
    return f" ({error})" if isinstance(error, YamlLimitExceeded) else ""
