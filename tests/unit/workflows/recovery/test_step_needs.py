"""Every program that a recovery step can run on a node is declared in `domain/recovery/checks/needs.py`.

The test follows the names in a step's handler through the adapter's code to the shell scripts, and parses those. It
therefore covers every branch of every script, and may find more scripts than the step really runs.
"""

from __future__ import annotations

import importlib
import inspect
import re
from collections import defaultdict
from collections.abc import Iterator
from functools import cache
from types import CodeType, FunctionType

import pytest
import tree_sitter_bash
from tree_sitter import Language, Node, Parser

from etcd_dr.adapters.kubeadm.node import ShellKubeadmNode
from etcd_dr.adapters.nodes.scripts import PREAMBLE
from etcd_dr.domain.kubeadm.steps import RenewCertificates
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.checks.platform import step_needs
from etcd_dr.ports.control_plane import Node as NodePort
from etcd_dr.ports.kubeadm import KubeadmNode
from etcd_dr.workflows.recovery.steps.handlers import step_handlers

_ADAPTERS = ("etcd_dr.adapters.nodes", "etcd_dr.adapters.kubeadm", "etcd_dr.adapters.systemd")
_SHARED_MODULES = (
    "nodes.node",
    "nodes.data_directory",
    "nodes.staging",
    "nodes.member_files",
    "nodes.inspection",
    "nodes.shell",
    "kubeadm.kubelet",
    "kubeadm.kubernetes_pods",
    "kubeadm.node",
)
_PLATFORM_MODULES = {"static-pod": ("kubeadm.static_pod",), "systemd": ("systemd.service",)}
_NODE_OPERATIONS = {name for protocol in (NodePort, KubeadmNode) for name in dir(protocol)} - {"close", "inspect"}
"""`inspect` has already succeeded on every node when the plan was created."""
_BUILTINS = {
    ":",
    ".",
    "[",
    "break",
    "cd",
    "command",
    "continue",
    "echo",
    "eval",
    "exec",
    "exit",
    "export",
    "false",
    "kill",
    "printf",
    "pwd",
    "read",
    "return",
    "set",
    "shift",
    "test",
    "trap",
    "true",
    "umask",
    "unset",
    "wait",
}
_KEYWORDS = {"do", "done", "fi", "for", "if", "then", "until", "while"}
"""The parser takes these for commands in scripts that it understands only in part."""
_WRAPPERS = {"bounded", "exec", "command", *_KEYWORDS - {"for"}}
_OPTIONAL = {
    "bash",
    "chcon",
    "crictl",
    "flock",
    "getent",
    "hostname",
    "ip",
    "journalctl",
    "openssl",
    "restorecon",
    "systemctl",
    "timeout",
    "uname",
    "xargs",
}
"""Programs without which the scripts continue with less information or with another method."""
_MACHINE_STEPS = [
    step_type
    for step_type in step_handlers("static-pod")
    if step_type is not steps.Preflight and step_type.__module__ in (steps.__name__, RenewCertificates.__module__)
]
_PARSER = Parser(Language(tree_sitter_bash.language()))


def names_in(code: CodeType) -> set[str]:
    nested = [names_in(constant) for constant in code.co_consts if isinstance(constant, CodeType)]
    return set(code.co_names).union(*nested)


@cache
def methods_by_name(platform: str) -> dict[str, list[FunctionType]]:
    methods = defaultdict(list)
    for module_name in (*_SHARED_MODULES, *_PLATFORM_MODULES[platform]):
        module = importlib.import_module(f"etcd_dr.adapters.{module_name}")
        for cls in vars(module).values():
            if isinstance(cls, type) and cls.__module__ == module.__name__:
                for name, member in vars(cls).items():
                    function = getattr(member, "__func__", getattr(member, "fget", member))
                    if isinstance(function, FunctionType):
                        methods[name].append(function)
    return methods


def scripts_of(*functions: object, platform: str) -> set[str]:
    """Return the script constants that the functions can reach."""
    scripts = set()
    visited = set()
    pending = list(functions)
    while pending:
        function = inspect.unwrap(pending.pop())
        if not isinstance(function, FunctionType) or function in visited:
            continue
        visited.add(function)
        if not function.__module__.startswith(("etcd_dr.workflows", *_ADAPTERS)):
            continue
        is_adapter = function.__module__.startswith(_ADAPTERS)
        names = names_in(function.__code__)
        scopes = [function.__globals__]
        scopes += [vars(value) for name in names if inspect.ismodule(value := function.__globals__.get(name))]
        for name in names:
            values = [scope[name] for scope in scopes if name in scope]
            pending += values
            if is_adapter or name in _NODE_OPERATIONS:
                # Adapters call `NodeProbe.read_files`, and never the node operation with the same name.
                methods = methods_by_name(platform).get(name, ())
                pending += [m for m in methods if not (is_adapter and m is ShellKubeadmNode.read_files)]
            if is_adapter and name.isupper():
                scripts |= {value for value in values if isinstance(value, str) and _looks_like_a_script(value)}
    return scripts


def _looks_like_a_script(text: str) -> bool:
    return re.search(r'"\$|\$\(', text) is not None


def _walk(node: Node) -> Iterator[Node]:
    yield node
    for child in node.children:
        yield from _walk(child)


def programs_in(script: str) -> tuple[set[str], set[str]]:
    """Return the names of the commands in a script, and of the functions that it defines."""
    commands = set()
    functions = set()
    for node in _walk(_PARSER.parse(script.encode()).root_node):
        if node.type == "function_definition":
            functions.add(node.child_by_field_name("name").text.decode())
        elif node.type == "command":
            words = [child.text.decode() for child in node.named_children if child.type != "variable_assignment"]
            while len(words) > 1 and words[0] in _WRAPPERS:
                words.pop(0)
            commands.add(words[0])
    return {name for name in commands if re.fullmatch(r"[a-z][\w-]*", name)}, functions


def programs_of(step_type: type[steps.PlanStep], platform: str) -> set[str]:
    handler = step_handlers(platform)[step_type]
    parsed = [programs_in(script) for script in scripts_of(handler.execute, handler.undo, platform=platform)]
    functions = programs_in(PREAMBLE)[1].union(*(defined for _, defined in parsed))
    return set().union(*(commands for commands, _ in parsed)) - functions - _BUILTINS - _KEYWORDS


@pytest.mark.parametrize("platform", _PLATFORM_MODULES)
@pytest.mark.parametrize("step_type", _MACHINE_STEPS, ids=lambda step_type: step_type.__name__)
def test_step_declares_every_program_that_it_runs(step_type: type[steps.PlanStep], platform: str) -> None:
    declared = step_needs(step_type.model_construct(was_etcd_running=False, images=()), platform).programs

    assert programs_of(step_type, platform) - _OPTIONAL - declared == set()


def test_finds_the_programs_of_a_step() -> None:
    assert "tar" in programs_of(steps.PlaceData, "systemd")
    assert "kubeadm" in programs_of(RenewCertificates, "static-pod")
    assert "tar" not in programs_of(steps.FenceWriters, "static-pod")
