"""Creates the mutants of a source file. A mutant is one small change in the body of a function."""

from __future__ import annotations

import difflib
import gc
import hashlib
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from types import CodeType, FunctionType

import libcst as cst
from libcst.metadata import MetadataWrapper, PositionProvider
from mutmut.mutation.mutators import mutation_operators

# String mutants mostly change the wording of messages. The other types insert None or remove an argument, which
# mostly causes type errors that mypy reports.
_DISABLED_TYPES = {"string.wrap", "string.lower", "string.upper", "assignment", "argument.removal", "lambda"}
_OPPOSITE_FUNCTIONS = {"min": "max", "max": "min", "any": "all", "all": "any"}


@dataclass(frozen=True)
class Mutant:
    """A replacement of one syntax node.

    `id` does not depend on line numbers, so it remains valid after unrelated edits. A test can detect the mutant only
    if it executes one of `lines`.
    """

    id: str
    path: Path
    lines: range
    module: cst.Module
    function: cst.FunctionDef
    qualified_name: str
    original: cst.CSTNode
    replacement: cst.CSTNode

    def source(self) -> str:
        return self.module.visit(_Replacer(self)).code

    def diff(self) -> str:
        lines = difflib.unified_diff(self.module.code.splitlines(), self.source().splitlines(), n=0, lineterm="")
        return "\n".join(list(lines)[2:])

    def compile(self) -> CodeType:
        """Return the code object of the mutated function."""
        code = compile(self.source(), self.path, "exec", dont_inherit=True)
        for name in self.qualified_name.split("."):
            code = [child for child in code.co_consts if isinstance(child, CodeType) and child.co_name == name][-1]
        return code

    def loaded_function(self) -> FunctionType | None:
        """Return the function without its decorators, or None if its module has not been imported."""
        return _loaded_functions().get((str(self.path), self.qualified_name))


def create_mutants(path: Path) -> list[Mutant]:
    wrapper = MetadataWrapper(cst.parse_module(path.read_text("utf-8")))
    module = wrapper.module
    positions = wrapper.resolve(PositionProvider)
    occurrences: Counter[str] = Counter()
    mutants = []
    for name, function in _functions(module):
        for node, enclosing in _descendants(function.body):
            for replacement in _replacements(node):
                context = node.test if isinstance(node, cst.If) else enclosing
                change = f"{name} {module.code_for_node(context)}"
                occurrences[change] += 1
                digest = hashlib.sha256(f"{change} {occurrences[change]}".encode()).hexdigest()[:6]
                lines = range(positions[context].start.line, positions[context].end.line + 1)
                mutants.append(Mutant(f"{name}:{digest}", path, lines, module, function, name, node, replacement))
    return mutants


def _functions(node: cst.Module | cst.BaseSuite, prefix: str = "") -> Iterator[tuple[str, cst.FunctionDef]]:
    for statement in node.body:
        if isinstance(statement, cst.FunctionDef):
            yield prefix + statement.name.value, statement
        elif isinstance(statement, cst.ClassDef):
            yield from _functions(statement.body, f"{prefix}{statement.name.value}.")


def _descendants(node: cst.CSTNode, enclosing: cst.CSTNode | None = None) -> Iterator[tuple[cst.CSTNode, cst.CSTNode]]:
    """Yield each node except annotations, together with the outermost expression or simple statement around it."""
    for child in node.children:
        if isinstance(child, cst.Annotation):
            continue
        outermost = enclosing
        if outermost is None and isinstance(child, cst.BaseExpression | cst.BaseSmallStatement):
            outermost = child
        yield child, outermost or child
        yield from _descendants(child, outermost)


def _replacements(node: cst.CSTNode) -> Iterator[cst.CSTNode]:
    for node_type, mutation_type, operator in mutation_operators:
        if isinstance(node, node_type) and mutation_type not in _DISABLED_TYPES:
            yield from operator(node)
    # mutmut has no operators for these mistakes: a missing guard, a missing call and the opposite aggregate.
    match node:
        case cst.If():
            yield node.with_changes(test=cst.Name("False"))
        case cst.Expr(value=cst.Call()):
            yield cst.Pass()
        case cst.Call(func=cst.Name(value=name)) if name in _OPPOSITE_FUNCTIONS:
            yield node.with_changes(func=cst.Name(_OPPOSITE_FUNCTIONS[name]))


class _Replacer(cst.CSTTransformer):
    """Applies a mutant without traversing the other functions of the module."""

    def __init__(self, mutant: Mutant) -> None:
        self._mutant = mutant

    def on_visit(self, node: cst.CSTNode) -> bool:
        return isinstance(node, cst.Module | cst.ClassDef | cst.IndentedBlock)

    def on_leave(self, original_node: cst.CSTNode, updated_node: cst.CSTNode) -> cst.CSTNode:
        if original_node is self._mutant.function:
            return original_node.deep_replace(self._mutant.original, self._mutant.replacement)
        return updated_node


@cache
def _loaded_functions() -> dict[tuple[str, str], FunctionType]:
    gc.unfreeze()  # get_objects() omits frozen objects.
    functions = [value for value in gc.get_objects() if type(value) is FunctionType]
    gc.freeze()
    return {(function.__code__.co_filename, function.__code__.co_qualname): function for function in functions}
