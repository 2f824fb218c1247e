"""Commands in hints get the options of the current run, so that users can paste them."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from etcd_dr.cli.global_options import GlobalOptions
from etcd_dr.cli.hint_completion import HintCompleter
from etcd_dr.cli.request import wrap_in_kubectl_exec
from etcd_dr.domain.operator.requests import RequestKind, RequestResource
from etcd_dr.hints import ShellCommand, hint
from fakes.clock import START_TIME

KEY_OPTIONS = {"recipient": ["age1x"], "identity": [Path("key")], "no_encryption": True}
WITH_OPTIONS = HintCompleter(
    GlobalOptions(config=Path("/my file"), cluster="prod", user="root:secret", store="/b", **KEY_OPTIONS).specified()
)
TARGET_FLAGS = "--config '/my file' --cluster prod --user root --store /b"
COMMAND_FLAGS = f"{TARGET_FLAGS} --identity key"
WITH_TALOS = HintCompleter(GlobalOptions(talosconfig=Path("/t"), talos_context="prod", talos_nodes="a,b").specified())
WITH_INSECURE_TLS = HintCompleter(
    GlobalOptions(insecure_skip_tls_verify=True, dial_timeout="9s", command_timeout="1m").specified()
)
TIMEOUT_FLAGS = "--dial-timeout 9s --command-timeout 1m"
MEMBERS = "etcd-dr members"
RESUME = "etcd-dr recover resume"
WITH_RESUME_FLAGS = HintCompleter(flags_by_command={"recover resume": ["--trust-unsigned x"]})
WITH_ETCDCTL_CA = HintCompleter(etcdctl_flags="--cacert=/ca")
WITH_ENDPOINTS_VARIABLE = HintCompleter(etcdctl_flags="--user=root", has_endpoints_variable=True)
SET_ENDPOINTS = "ETCDCTL_ENDPOINTS=https://m1"
HTTPS_DEFRAG = "etcdctl --endpoints=https://m1 defrag"
HTTP_DEFRAG = "etcdctl --endpoints=http://m1 defrag"


@pytest.mark.parametrize(
    ("completer", "line", "expected"),
    [
        pytest.param(
            WITH_OPTIONS, MEMBERS, f"{MEMBERS} {COMMAND_FLAGS}", id="target options are quoted and omit the password"
        ),
        pytest.param(
            WITH_OPTIONS,
            f"{MEMBERS} | grep --store x",
            f"{MEMBERS} {COMMAND_FLAGS} | grep --store x",
            id="before a pipe",
        ),
        pytest.param(
            WITH_OPTIONS,
            f"{MEMBERS} && etcd-dr status health",
            f"{MEMBERS} {COMMAND_FLAGS} && etcd-dr status health {COMMAND_FLAGS}",
            id="two commands",
        ),
        pytest.param(
            WITH_OPTIONS,
            "etcd-dr snapshot save",
            f"etcd-dr snapshot save {TARGET_FLAGS} --recipient age1x --no-encryption --identity key",
            id="recipients",
        ),
        pytest.param(
            WITH_OPTIONS,
            "etcd-dr operator",
            "etcd-dr operator --config '/my file'",
            id="operator gets only the config file",
        ),
        pytest.param(
            WITH_OPTIONS,
            f"{MEMBERS} --cluster a",
            f"{MEMBERS} {COMMAND_FLAGS.replace(' --cluster prod', '')} --cluster a",
            id="existing option takes precedence",
        ),
        pytest.param(
            HintCompleter({"store": "/b", "ssh_node": ["a", "b"], "endpoints": "https://m1", "cacert": "/ca"}),
            "etcd-dr snapshot list",
            "etcd-dr snapshot list --store /b",
            id="store commands need no access to the cluster",
        ),
        pytest.param(
            WITH_TALOS,
            "etcd-dr doctor",
            "etcd-dr doctor --talosconfig /t --talos-context prod --talos-nodes a,b",
            id="Talos options",
        ),
        pytest.param(
            WITH_INSECURE_TLS,
            "etcd-dr status health",
            f"etcd-dr status health --insecure-skip-tls-verify {TIMEOUT_FLAGS}",
            id="TLS and timeout options",
        ),
        pytest.param(
            WITH_INSECURE_TLS,
            "etcd-dr recover run",
            f"etcd-dr recover run {TIMEOUT_FLAGS}",
            id="recovery does not skip TLS verification",
        ),
        pytest.param(
            WITH_RESUME_FLAGS,
            f"{RESUME} y --force-unlock",
            f"{RESUME} --trust-unsigned x y --force-unlock",
            id="command-specific options",
        ),
        pytest.param(
            WITH_ETCDCTL_CA,
            HTTPS_DEFRAG,
            "etcdctl --cacert=/ca --endpoints=https://m1 defrag",
            id="etcdctl gets certificates",
        ),
        pytest.param(
            WITH_ENDPOINTS_VARIABLE,
            HTTPS_DEFRAG,
            f"{SET_ENDPOINTS} etcdctl --user=root defrag",
            id="endpoints flag would conflict with the variable",
        ),
        pytest.param(
            WITH_ENDPOINTS_VARIABLE,
            f"a; {HTTP_DEFRAG}",
            "a; ETCDCTL_ENDPOINTS=http://m1 etcdctl defrag",
            id="endpoints variable without TLS",
        ),
    ],
)
def test_adds_the_options_of_the_current_run(completer: HintCompleter, line: str, expected: str) -> None:
    assert completer.complete(hint("Run:", ShellCommand(line))) == hint("Run:", ShellCommand(expected))


@pytest.mark.parametrize(
    ("completer", "line"),
    [
        pytest.param(WITH_OPTIONS, "etcd-dr version", id="version"),
        pytest.param(WITH_OPTIONS, "etcd-dr snapshot download --help", id="help"),
        pytest.param(HintCompleter(GlobalOptions().specified()), MEMBERS, id="run without options"),
        pytest.param(WITH_RESUME_FLAGS, "etcd-dr recover status", id="options are for another command"),
        pytest.param(WITH_ETCDCTL_CA, HTTP_DEFRAG, id="etcdctl without TLS"),
        pytest.param(
            WITH_ETCDCTL_CA, "exec x etcdctl --cacert=/a --endpoints=https://m1 defrag", id="etcdctl with its own CA"
        ),
        pytest.param(WITH_ETCDCTL_CA, f"kubectl exec x -- {HTTPS_DEFRAG}", id="etcdctl in a pod"),
    ],
)
def test_command_is_unchanged_if_no_option_applies(completer: HintCompleter, line: str) -> None:
    text = hint("Run:", ShellCommand(line))

    assert completer.complete(text) == text


def test_saved_plan_is_run_without_the_flags_that_created_it() -> None:
    completer = HintCompleter(flags_by_command={"recover run": ["--new-node cp1=10.0.0.9"]})

    assert completer.complete_command("etcd-dr recover run --plan a") == "etcd-dr recover run --plan a"


def test_sentences_are_not_changed() -> None:
    text = hint(f"The output of `{MEMBERS}` is empty.", f"Do not run {HTTPS_DEFRAG} now.")

    assert replace(WITH_OPTIONS, etcdctl_flags="--cacert=/ca").complete(text) == text


def test_punctuation_in_a_command_does_not_hide_its_options() -> None:
    line = "etcd-dr snapshot pin latest --reason 'before (the upgrade): keep; thanks' --cluster a"

    assert HintCompleter({"cluster": "prod"}).complete_command(line) == line


def test_commands_of_an_operator_are_run_in_its_pod() -> None:
    """The machine that created the request has no access to the members or the store."""
    request = RequestResource(kind=RequestKind.SNAPSHOT, cluster="prod", uid="1", version="1", created_at=START_TIME)
    text = hint(
        "Check the cluster:", ShellCommand("etcd-dr status health"), ShellCommand("kubectl get pods"), "Then retry."
    )

    in_pod = wrap_in_kubectl_exec(text, replace(request, claimed_by="dr-6c9f_token"), "kubectl --namespace backup")

    assert in_pod == text.replace(
        "etcd-dr status health", "kubectl --namespace backup exec dr-6c9f -- etcd-dr status health"
    )
    assert wrap_in_kubectl_exec(text, request, "kubectl") == text


@pytest.mark.parametrize("pipe", ["/dev/fd/63", "/proc/self/fd/11", "/dev/stdin"])
def test_pipe_is_replaced_with_a_placeholder(pipe: str) -> None:
    completer = HintCompleter({"identity": [pipe, "old.key"]})

    assert (
        completer.complete_command("etcd-dr restore") == "etcd-dr restore --identity IDENTITY-FILE --identity old.key"
    )
    assert completer.complete_command(f"ssh-add {pipe}") == "ssh-add FILE"


@pytest.mark.parametrize("options", [{"store": "/b"}, {"store": "/b", "recipient": ["age1x"]}])
def test_save_to_a_file_gets_no_recipient(options: dict[str, object]) -> None:
    completer = HintCompleter(options, has_configuration=False)

    assert "--recipient" in completer.complete_command("etcd-dr snapshot save")
    assert "--recipient" not in completer.complete_command("etcd-dr snapshot save before.db")
    assert "--recipient" in completer.complete_command("etcd-dr snapshot save --endpoint URL")
    assert "--recipient" not in completer.complete_command("etcd-dr snapshot save --endpoint URL cluster-1.db")
    assert "--recipient" not in completer.complete_command("etcd-dr snapshot save --store DIR ./surviving.db")
