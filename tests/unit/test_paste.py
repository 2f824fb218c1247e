"""Commands in hints get the options of the current run. Each row is a run, a command line and the expected result."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

from etcd_dr.cli.request import wrap_in_kubectl_exec
from etcd_dr.commands import GlobalOptions
from etcd_dr.domain.operator.requests import RequestKind, RequestResource
from etcd_dr.hint_completion import HintCompleter
from etcd_dr.hints import ShellCommand, hint
from fakes.clock import MORNING
from rows import rows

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

COMMANDS = {
    "the place, quoted and without the password": (FULL, LIST, f"{LIST} {PLACE}"),
    "before a pipe": (FULL, f"{LIST} | grep --store x", f"{LIST} {PLACE} | grep --store x"),
    "two commands": (FULL, f"{LIST} && etcd-dr health", f"{LIST} {PLACE} && etcd-dr health {PLACE}"),
    "recipients": (FULL, "etcd-dr snapshot save", f"etcd-dr snapshot save {PLACE} --recipient age1x --no-encryption"),
    "identities": (FULL, "etcd-dr snapshot verify x", f"etcd-dr snapshot verify {PLACE} --identity key x"),
    "the operator takes the file alone": (FULL, "etcd-dr operator", "etcd-dr operator --config '/my file'"),
    "its own word counts": (FULL, f"{LIST} --cluster a", f"{LIST} {PLACE.replace(' --cluster prod', '')} --cluster a"),
    "the version needs nothing": (FULL, "etcd-dr version", None),
    "nor does help": (FULL, "etcd-dr snapshot fetch --help", None),
    "no options, as in the documentation": (HintCompleter(GlobalOptions().specified()), LIST, None),
    "the way to Talos": (TALOS, "etcd-dr doctor", "etcd-dr doctor --talosconfig /t --context prod --nodes a,b"),
    "an unchecked member": (SLOW, "etcd-dr health", f"etcd-dr health --insecure-skip-tls-verify {TIMES}"),
    "which a recovery refuses": (SLOW, "etcd-dr recover run", f"etcd-dr recover run {TIMES}"),
    "options of one command": (OWN, f"{RESUME} y --take-over", f"{RESUME} --trust-unsigned x y --take-over"),
    "are for no other": (OWN, "etcd-dr recover status", None),
    "etcdctl gets certificates": (TLS, SECURE, "etcdctl --cacert=/ca --endpoints=https://m1 defrag"),
    "not without TLS": (TLS, PLAIN, None),
    "nor where it has its own": (TLS, "exec x etcdctl --cacert=/a --endpoints=https://m1 defrag", None),
    "nor in a pod": (TLS, f"kubectl exec x -- {SECURE}", None),
    "flag and variable conflict": (VARIABLE, SECURE, f"{SET} etcdctl --user=root defrag"),
    "also without TLS": (VARIABLE, f"a; {PLAIN}", "a; ETCDCTL_ENDPOINTS=http://m1 etcdctl defrag"),
}


@rows("paste, line, completed", COMMANDS)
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
