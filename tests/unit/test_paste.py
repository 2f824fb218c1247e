"""Commands in hints get the options of the current run. Each row is a run, a command line and the expected result."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from etcd_dr.cli.request import wrap_in_kubectl_exec
from etcd_dr.commands import GlobalOptions
from etcd_dr.domain.operator.requests import RequestKind, RequestResource
from etcd_dr.hint_completion import HintCompleter
from etcd_dr.hints import ShellCommand, hint
from fakes.clock import MORNING

KEYS = {"recipient": ["age1x"], "identity": [Path("key")], "no_encryption": True}
FULL = HintCompleter(
    GlobalOptions(config=Path("/my file"), cluster="prod", user="root:secret", store="/b", **KEYS).specified()
)
PLACE = "--config '/my file' --cluster prod --user root --store /b"
TALOS = HintCompleter(GlobalOptions(talosconfig=Path("/t"), context="prod", nodes="a,b").specified())
SLOW = HintCompleter(GlobalOptions(insecure_skip_tls_verify=True, dial_timeout="9s", command_timeout="1m").specified())
TIMES, LIST, RESUME = "--dial-timeout 9s --command-timeout 1m", "etcd-dr snapshot list", "etcd-dr recover resume"
OWN, TLS = (
    HintCompleter(flags_by_command={"recover resume": ["--trust-unsigned x"]}),
    HintCompleter(etcdctl_flags="--cacert=/ca"),
)
VARIABLE, SET = HintCompleter(etcdctl_flags="--user=root", has_endpoints_variable=True), "ETCDCTL_ENDPOINTS=https://m1"
SECURE, PLAIN = "etcdctl --endpoints=https://m1 defrag", "etcdctl --endpoints=http://m1 defrag"


@pytest.mark.parametrize(
    ("paste", "line", "completed"),
    [
        pytest.param(FULL, LIST, f"{LIST} {PLACE}", id="the place, quoted and without the password"),
        pytest.param(FULL, f"{LIST} | grep --store x", f"{LIST} {PLACE} | grep --store x", id="before a pipe"),
        pytest.param(FULL, f"{LIST} && etcd-dr health", f"{LIST} {PLACE} && etcd-dr health {PLACE}", id="two commands"),
        pytest.param(
            FULL,
            "etcd-dr snapshot save",
            f"etcd-dr snapshot save {PLACE} --recipient age1x --no-encryption",
            id="recipients",
        ),
        pytest.param(
            FULL, "etcd-dr snapshot verify x", f"etcd-dr snapshot verify {PLACE} --identity key x", id="identities"
        ),
        pytest.param(
            FULL, "etcd-dr operator", "etcd-dr operator --config '/my file'", id="the operator takes the file alone"
        ),
        pytest.param(
            FULL,
            f"{LIST} --cluster a",
            f"{LIST} {PLACE.replace(' --cluster prod', '')} --cluster a",
            id="its own word counts",
        ),
        pytest.param(FULL, "etcd-dr version", None, id="the version needs nothing"),
        pytest.param(FULL, "etcd-dr snapshot fetch --help", None, id="nor does help"),
        pytest.param(HintCompleter(GlobalOptions().specified()), LIST, None, id="no options, as in the documentation"),
        pytest.param(
            TALOS, "etcd-dr doctor", "etcd-dr doctor --talosconfig /t --context prod --nodes a,b", id="the way to Talos"
        ),
        pytest.param(
            SLOW, "etcd-dr health", f"etcd-dr health --insecure-skip-tls-verify {TIMES}", id="an unchecked member"
        ),
        pytest.param(SLOW, "etcd-dr recover run", f"etcd-dr recover run {TIMES}", id="which a recovery refuses"),
        pytest.param(
            OWN, f"{RESUME} y --take-over", f"{RESUME} --trust-unsigned x y --take-over", id="options of one command"
        ),
        pytest.param(OWN, "etcd-dr recover status", None, id="are for no other"),
        pytest.param(TLS, SECURE, "etcdctl --cacert=/ca --endpoints=https://m1 defrag", id="etcdctl gets certificates"),
        pytest.param(TLS, PLAIN, None, id="not without TLS"),
        pytest.param(
            TLS, "exec x etcdctl --cacert=/a --endpoints=https://m1 defrag", None, id="nor where it has its own"
        ),
        pytest.param(TLS, f"kubectl exec x -- {SECURE}", None, id="nor in a pod"),
        pytest.param(VARIABLE, SECURE, f"{SET} etcdctl --user=root defrag", id="flag and variable conflict"),
        pytest.param(VARIABLE, f"a; {PLAIN}", "a; ETCDCTL_ENDPOINTS=http://m1 etcdctl defrag", id="also without TLS"),
    ],
)
def test_commands_are_ready_to_be_pasted(paste: HintCompleter, line: str, completed: str | None) -> None:
    assert paste.complete(hint("Run:", ShellCommand(line))) == hint("Run:", ShellCommand(completed or line))


def test_sentences_are_not_changed() -> None:
    text = hint(f"The output of `{LIST}` is empty.", f"Do not run {SECURE} now.")

    assert replace(FULL, etcdctl_flags="--cacert=/ca").complete(text) == text


def test_punctuation_in_a_command_does_not_hide_its_options() -> None:
    line = "etcd-dr snapshot pin latest --reason 'before (the upgrade): keep; thanks' --cluster a"

    assert HintCompleter({"cluster": "prod"}).complete_command(line) == line


def test_commands_of_an_operator_are_run_in_its_pod() -> None:
    """The machine that created the request has no access to the members or the store."""
    request = RequestResource(kind=RequestKind.SNAPSHOT, cluster="prod", uid="1", version="1", created_at=MORNING)
    text = hint("Check the cluster:", ShellCommand("etcd-dr health"), ShellCommand("kubectl get pods"), "Then retry.")

    in_pod = wrap_in_kubectl_exec(text, replace(request, claimed_by="dr-6c9f_token"), "kubectl --namespace backup")

    assert in_pod == text.replace("etcd-dr health", "kubectl --namespace backup exec dr-6c9f -- etcd-dr health")
    assert wrap_in_kubectl_exec(text, request, "kubectl") == text
