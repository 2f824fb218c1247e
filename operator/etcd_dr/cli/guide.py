"""What people find their way with: `--help`, `version`, `docs`, what a shell completes, and the words of other tools.

- All but `docs` is answered before any library is loaded, because scripts call it in loops (`go`). Any other word, and any
  failure, is left to `program`.
- So nothing is imported here but what Python has loaded anyway; functions import the rest.
- What users of other tools type to look at something does so. Whatever changes data is named and left to them: the same word
  may mean less elsewhere.
"""

from __future__ import annotations

import os
import sys

TYPE_CHECKING = False  # as `typing` has it, which takes as long to load as all of this
if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from typing import Any

    from etcd_dr.adapters.manual import Manual, ManualPage
    from etcd_dr.cli.output import Page
    from etcd_dr.cli.run import Run
    from etcd_dr.commands import Completion, Docs
    from etcd_dr.grammar import Option

NAMES = {"kubectl-etcd_dr": "kubectl etcd-dr"}
"""kubectl finds its plugins by their names, with _ for the - of the word."""
SCRIPTS = {
    "bash": """\
_etcd_dr_completion() {
    local IFS=$'
'
    COMPREPLY=( $( env COMP_WORDS="${COMP_WORDS[*]}" \\
                   COMP_CWORD=$COMP_CWORD \\
                   _ETCD_DR_COMPLETE=complete_bash $1 ) )
    return 0
}

complete -o default -F _etcd_dr_completion etcd-dr""",
    "zsh": """\
#compdef etcd-dr

_etcd_dr_completion() {
  eval $(env _TYPER_COMPLETE_ARGS="${words[1,$CURRENT]}" _ETCD_DR_COMPLETE=complete_zsh etcd-dr)
}

compdef _etcd_dr_completion etcd-dr""",
    "fish": 'complete --command etcd-dr --no-files --arguments "(env _ETCD_DR_COMPLETE=complete_fish '
    '_TYPER_COMPLETE_FISH_ACTION=get-args _TYPER_COMPLETE_ARGS=(commandline -cp) etcd-dr)" --condition '
    '"env _ETCD_DR_COMPLETE=complete_fish _TYPER_COMPLETE_FISH_ACTION=is-args _TYPER_COMPLETE_ARGS=(commandline -cp) '
    'etcd-dr"',
}
"""With what each shell asks. They and the names of their variables are as the first release had them: they lie in
people's shells.
"""
_LONGEST_SUMMARY = 45
_NOT_RUN = (126, 127)  # what a shell ends with when it cannot run the command

_SNAPSHOTS = ("snapshot", "snapshots", "backup", "backups", "etcdsnapshots")
_LISTED = (
    "backup get",
    "etcd-snapshot list",
    "etcd-snapshot ls",
    "list",
    "ls",
    "snapshot get",
    "snapshot ls",
    "snapshots",
)
_SHOWN = ("backup describe", "snapshot describe", "snapshot info", "snapshot inspect")
ALIASES: Mapping[str, str] = {
    **dict.fromkeys(("alarm list", "endpoint health", "etcd alarm list"), "health"),
    "config validate": "config check",
    "config view": "config show",
    **dict.fromkeys(("endpoint status", "etcd members", "etcd status", "get members", "member list"), "members"),
    **dict.fromkeys(("objects get", "objects ls"), "objects list"),
    **dict.fromkeys(
        (*_LISTED, *(f"{verb} {what}" for verb in ("get", "list") for what in _SNAPSHOTS)), "snapshot list"
    ),
    "snapshot list": "snapshot list",
    **dict.fromkeys((*_SHOWN, *(f"describe {what}" for what in _SNAPSHOTS)), "snapshot show"),
}
"""What users of etcdctl, restic, velero, kubectl and talosctl type to look at something, and the command that shows it.

A list of snapshots that is asked for one of them is `snapshot show`.
"""

_LEFT_TO_ETCDCTL = "auth compact compaction del downgrade elect lease lock make-mirror move-leader put role txn user"
_TAKE = "Take a snapshot now: etcd-dr snapshot save. On a schedule: etcd-dr docs install"
_FETCH = "Bring a snapshot back as a file: etcd-dr snapshot fetch --to FILE"
_DELETE = (
    "Delete one snapshot: etcd-dr snapshot delete ID. See what retention would remove: etcd-dr snapshot prune --dry-run"
)
_PRUNE = "See what retention would remove: etcd-dr snapshot prune --dry-run"
_PROVE = "Prove the newest snapshot again: etcd-dr snapshot verify"
_HASH = "Compute it from a file: etcd-dr snapshot status --full FILE. Compare a snapshot with the members: etcd-dr snapshot verify"
_UNDELETE = "Bring back what was deleted: etcd-dr objects restore -n NAMESPACE --before-deletion"
HINTS: Mapping[str, str] = {
    **{
        word: f"It changes or reads what is in etcd, which is left to etcdctl {word}. See the members: etcd-dr members"
        for word in _LEFT_TO_ETCDCTL.split()
    },
    **dict.fromkeys(("backup", "create", "snapshot create", "snapshot take"), _TAKE),
    **dict.fromkeys(("backup download", "dump", "snapshot download", "snapshot export"), _FETCH),
    **dict.fromkeys(("backup delete", "delete", "snapshot remove", "snapshot rm"), _DELETE),
    **dict.fromkeys(("forget", "prune"), _PRUNE),
    **dict.fromkeys(("endpoint hashkv", "hashkv", "snapshot hashkv"), _HASH),
    **dict.fromkeys(("objects undelete", "objects undo", "objects recover", "undelete", "undo"), _UNDELETE),
    "alarm": "See the alarms: etcd-dr health. Take one back, once there is room again: etcdctl alarm disarm",
    "check": f"{_PROVE}. The configuration: etcd-dr config check",
    "copy": f"{_FETCH}. Then into another store: etcd-dr snapshot import FILE",
    "defrag": "One member after the other, the leader last, with the plan shown first: etcd-dr members defragment",
    "describe": "See one snapshot: etcd-dr snapshot show ID. The members: etcd-dr members",
    "endpoint": "See the members: etcd-dr members. Judge them: etcd-dr health",
    "etcd": "Take a snapshot into a file: etcd-dr snapshot save FILE. See the members: etcd-dr members. "
    "They are changed with talosctl etcd",
    "etcd-snapshot": f"{_TAKE}. See what there is: etcd-dr snapshot list",
    "get": "See the snapshots: etcd-dr snapshot list. The members: etcd-dr members. Keys are read with etcdctl get",
    "init": "A store needs none: the first snapshot makes what it needs. Take it: etcd-dr snapshot save",
    "install": "Run the operator: etcd-dr docs install",
    "logs": "See what the operator wrote: journalctl -u etcd-dr, or kubectl logs deployment/etcd-dr. "
    "How the cluster is: etcd-dr health",
    "member": "See the members: etcd-dr members. They are changed with etcdctl member",
    "objects delete": "Nothing in Kubernetes is deleted here, but with kubectl delete. What was: etcd-dr objects list --deleted",
    "objects describe": "See one object: etcd-dr objects show KIND/NAME -n NAMESPACE",
    "schedule": "Schedules are in the configuration: etcd-dr config show. The operator keeps them: etcd-dr docs install",
    "snapshot check": _PROVE,
    "snapshot restore": "Restore the cluster: etcd-dr restore. "
    "By hand, with the N that etcd-dr snapshot fetch prints for its file: "
    "etcdutl snapshot restore FILE --data-dir NEW-DIRECTORY --bump-revision N --mark-compacted",
    "stats": "See how large each snapshot is: etcd-dr snapshot list. Everything about one: etcd-dr snapshot show ID",
    "status": "Of the cluster: etcd-dr health. Of a file: etcd-dr snapshot status FILE. "
    "Of a recovery: etcd-dr recover status",
    "unlock": "See who holds the lock of a recovery: etcd-dr recover status. Nothing else is locked",
}
"""What they type to change something, and the way to do it here; nothing is done unasked."""

OPTION_ALIASES: Mapping[str, str] = {
    **dict.fromkeys(("--repo", "-r"), "--store"),
    "--latest": "--limit",
    **dict.fromkeys(("--trusted-ca-file", "--ca-file"), "--cacert"),
    "--cert-file": "--cert",
    "--key-file": "--key",
}
"""Options of restic, of etcd itself and of older etcdctls that mean the same here under another name."""

_NOT_BY_KUBERNETES = (
    "Leave it out: members and store are asked, not the Kubernetes API. "
    "To ask from the operator's pod: kubectl -n NAMESPACE exec deployment/etcd-dr -- etcd-dr health"
)
_BY_CLUSTER = "Choose by cluster: --cluster NAME. By anything else: -o json | jq"
_TO_FILE = "Name the file to write: --to FILE"
OPTION_HINTS: Mapping[str, str] = {
    "--insecure-transport": "Say it in the endpoint: http://HOST:2379 for a member without TLS, https://HOST:2379 for one with TLS",
    **dict.fromkeys(
        ("--keepalive-time", "--keepalive-timeout"), "Leave it out: every connection is tested while it is used"
    ),
    "--password": "Name a file that holds it: --password-file FILE. Or set ETCDCTL_PASSWORD",
    "--password-command": "Snapshots are opened with an age key: --identity FILE",
    **dict.fromkeys(("--debug", "--verbose", "--v", "-v"), "See everything that happens: --log-level debug"),
    "--hex": "Leave it out: no keys or values are printed",
    **dict.fromkeys(("--kubeconfig", "--namespace", "--all-namespaces", "-A"), _NOT_BY_KUBERNETES),
    "-n": f"{_NOT_BY_KUBERNETES}. Nodes of Talos: --nodes IPS",
    **dict.fromkeys(("--host", "--tag", "--selector", "-l"), _BY_CLUSTER),
    **dict.fromkeys(("--json", "--no-headers", "--short"), "Say: -o json"),
    "--client": "Leave it out: there is no other side whose version could be told",
    **dict.fromkeys(("--no-color", "--color"), "Set a variable: NO_COLOR=1"),
    "--insecure": "Say it in full: --insecure-skip-tls-verify",
    **dict.fromkeys(("--target", "-t"), _TO_FILE),
    "-c": "Name the configuration: --config FILE",
    "-e": "Name the members: --endpoints URLS",
    "-f": "Say it in full. To delete all the same: --force. The configuration: --config FILE",
}
"""Options of other tools that are none here, and what to say instead."""

VALUE_HINTS: Mapping[str, str] = {
    "--output": "Take single values from JSON, such as: etcd-dr snapshot list -o json | jq -r '.snapshots[].id'. "
    "A file to write is named with --to FILE",
    "--limit": "It is how many of the newest are shown, such as: --limit 5. "
    "No namespace is needed, because the store is asked, and not the Kubernetes API",
    "etcd-dr snapshot fetch": _TO_FILE,
    **dict.fromkeys(("etcd-dr members", "etcd-dr health"), "Write several URLs with commas: --endpoints URL,URL"),
}
"""What to write where an option has a value that means something to another tool, or a command has a word too many."""


def go() -> None:
    """Answer this process's call and end the process; return where `program` must do it."""
    try:
        text = answer(sys.argv, os.environ)
        if text is None:
            return
        sys.stdout.write(text)
        sys.stdout.flush()
    except (AttributeError, OSError, ValueError):  # no standard output, or one that does not take this
        return
    os._exit(0)  # nothing is left to be put in order


def answer(called: Sequence[str], environment: Mapping[str, str]) -> str | None:
    """Return what the call prints, the name that it was called by first; None where `program` must say."""
    name, words = os.path.basename(called[0]), list(called[1:])  # noqa: PTH119 - pathlib takes as long as all of this
    if "_ETCD_DR_COMPLETE" in environment:
        return completed(environment)
    if words in (["version"], ["--version"], ["-V"], ["-v"]):
        return version_text()
    return help_of(words, columns=columns(environment), called=NAMES.get(name, "etcd-dr"))


def help_of(words: list[str], *, columns: int, called: str = "etcd-dr") -> str | None:
    """Return the help text that the words ask for, `help COMMAND` and no word at all among them."""
    if not words or words[0] == "help":
        words = [*words[1:], "--help"]
    if words[-1] not in ("-h", "--help"):
        return None
    from etcd_dr.commands import ROOT
    from etcd_dr.grammar import help_text

    entry = ROOT
    for word in words[:-1]:
        found = next((each for each in entry.commands if each.name == word), None)
        if found is None:
            return None
        entry = found
    return help_text(entry, " ".join([called, *words[:-1]]), columns=columns)


def columns(environment: Mapping[str, str]) -> int:
    """Return how wide a help text may be, as `shutil.get_terminal_size` finds it out."""
    said = environment.get("COLUMNS", "")
    if said.isdecimal() and int(said):
        return int(said)
    try:
        return os.get_terminal_size(sys.stdout.fileno()).columns or 80
    except (OSError, ValueError):
        return 80


def version_text() -> str:
    """Return the versions of etcd-dr, of Python and of the libraries that matter, for people."""
    found = versions()
    libraries = ", ".join(f"{name} {version}" for name, version in found["libraries"].items())
    return f"etcd-dr {found['version']}\nPython {found['python']} on {found['platform']}\n{libraries}\n"


def versions() -> dict[str, Any]:
    """Return the versions as `version -o json` has them."""
    import platform

    from etcd_dr import __version__

    return {
        "version": __version__,
        "python": platform.python_version(),
        "platform": platform.platform(),
        "libraries": _library_versions(),
    }


def _library_versions() -> dict[str, str]:
    """Return what the libraries' own descriptions say.

    `importlib.metadata` says the same, and reads the whole text with all that mail can be to get one line.
    """
    found = dict.fromkeys(("boto3", "grpcio", "protobuf", "pydantic", "pyrage", "zstandard"), "missing")
    for place in reversed(sys.path):  # what stands first is what is imported
        try:
            names = os.listdir(place or ".")  # noqa: PTH208 - pathlib takes longer to load than all of this
        except OSError:
            continue
        for name in names:
            library, separator, _ = name.partition("-")
            if library in found and separator and name.endswith(".dist-info"):
                found[library] = _stated_version(os.path.join(place, name, "METADATA")) or found[library]  # noqa: PTH118
    return found


def _stated_version(file: str) -> str:
    try:
        with open(file, encoding="utf-8") as lines:  # noqa: PTH123 - as above
            return next((line.partition(":")[2].strip() for line in lines if line.startswith("Version:")), "")
    except OSError:
        return ""


def completed(environment: Mapping[str, str]) -> str:
    """Return what the shell that asks is told. Raises SystemExit where fish asks for a status."""
    asked, _, shell = environment["_ETCD_DR_COMPLETE"].partition("_")
    if asked == "source" and shell in SCRIPTS:  # a line in people's shells evaluates what this prints
        return f"{SCRIPTS[shell]}\n"
    line = environment.get("COMP_WORDS" if shell == "bash" else "_TYPER_COMPLETE_ARGS", "")
    words, typed = _words(line)[1:], ""
    if shell == "bash":
        place = int(environment.get("COMP_CWORD", "0")) - 1
        words, typed = words[:place], "".join(words[place : place + 1])
    elif words and not line.endswith(" "):
        typed = words.pop()
    offers = offered(words, typed)
    if shell == "zsh":
        told = "\n".join(":".join(map(_quoted, filter(None, offer))) for offer in offers)
        return f"_arguments '*: :(({told}))'\n" if told else "_files\n"
    if shell == "fish" and environment.get("_TYPER_COMPLETE_FISH_ACTION") != "get-args":
        raise SystemExit(0 if offers else 1)
    return "\n".join(f"{word}\t{text}" if text and shell == "fish" else word for word, text in offers) + "\n"


def offered(words: Sequence[str], typed: str) -> list[tuple[str, str]]:
    """Return what may stand for `typed` behind these words, each with what it is."""
    from etcd_dr.commands import EVERYWHERE, ROOT
    from etcd_dr.grammar import HELP, is_option

    entry, path, rest = ROOT, "", list(words)
    said: set[Option | None] = set()
    asked: Option | None = None
    while rest:
        word = rest.pop(0)
        asked = None
        if is_option(word):
            name, separator, _ = word.partition("=")
            option = next((each for each in (*entry.options.every(), *EVERYWHERE, HELP) if name in each.names), None)
            said |= {option} if option is not None and not option.is_repeatable else set()
            if option is not None and not option.is_flag and not separator:
                asked = None if rest else option
                rest = rest[1:]
        elif entry.passes_on([word]):
            first, *rest = as_we_say([word, *rest], group=path, is_typing=True)
            found = next((each for each in entry.commands if each.name == first), None)
            if found is None:
                break
            entry, path, said = found, f"{path}{first} ", set()
        else:
            said |= {next((each for each in entry.options.every() if not each.names and each not in said), None)}
    own = entry.options.every()
    if typed.startswith("-") and "=" in typed:
        name, _, typed = typed.partition("=")
        asked = next((each for each in (*own, *EVERYWHERE) if name in each.names), None)
    elif typed.startswith("-"):
        shown = [each for each in dict.fromkeys((*own, *EVERYWHERE, HELP)) if each.names and each not in said]
        options = [(name, _told(each)) for each in shown for name in (*each.names, *each.opposite)]
        return [offer for offer in options if offer[0].startswith(typed)]
    asked = asked or next((each for each in own if not each.names and each not in said), None)
    if asked is not None:
        return [(word, "") for word in asked.choices if word.startswith(typed)]
    following = () if entry.place and None in said else entry.commands  # not behind a word that is none of them
    return [(each.name, _short(each.summary)) for each in following if each.name.startswith(typed)]


def as_we_say(args: list[str], *, group: str, is_typing: bool = False) -> list[str]:
    """Return the words with ours for those of other tools; `group` are the words before them, with a space.

    Raises UsageError where ours do something else, unless the line is still being typed.
    """
    for length in (3, 2, 1):
        said = group + " ".join(args[:length])
        if said in ALIASES:
            # etcdctl's `--cluster` has no value, and asks all members, as we always do.
            rest = [
                word
                for word, after in zip(args[length:], [*args[length + 1 :], "-"], strict=False)
                if word != "--cluster=true" and (word != "--cluster" or after[:1] != "-")
            ]
            ours = ALIASES[said]
            if ours == "snapshot list" and rest[:1] and not rest[0].startswith("-"):
                ours = "snapshot show"
            return [*ours.removeprefix(group).split(), *rest]
        if said in HINTS and not is_typing:
            from etcd_dr.errors import UsageError

            raise UsageError("is not a command of etcd-dr", subject=said, next_step=HINTS[said])
    return args


def _told(option: Option) -> str:
    import re

    return " ".join(re.sub(r"\[[^]]*]", "", option.help).split())


def _short(summary: str) -> str:
    import re

    if len(summary) <= _LONGEST_SUMMARY:
        return summary
    return re.sub(rf"(.{{0,{_LONGEST_SUMMARY - 4}}}\S)\s.*", r"\1...", summary, flags=re.DOTALL)


def _words(line: str) -> list[str]:
    """Return the words of a line that is still being typed: a quote may be open."""
    if not set("\\'\"") & set(line):
        return line.split()
    import shlex

    for end in ("", "'", '"', "\\"):
        try:
            return shlex.split(line + end)
        except ValueError:
            continue
    return line.split()


def _quoted(text: str) -> str:
    for character, so in (('"', '""'), ("'", "''"), ("$", "\\$"), ("`", "\\`"), (":", "\\\\:")):
        text = text.replace(character, so)
    return f'"{text}"'


def docs(run: Run, options: Docs) -> None:
    from etcd_dr.adapters.manual import Manual
    from etcd_dr.cli.output import table

    manual = Manual.installed()
    if not options.words:
        run.answer({"pages": list(map(_named, manual.pages))}, lambda: _contents(manual))
        return
    found = manual.find(" ".join(options.words))
    if len(found) > 1:
        rows = [(f"etcd-dr docs {each.name}", ": ".join(filter(None, (each.page_title, each.title)))) for each in found]
        run.answer({"pages": list(map(_named, found))}, table(["READ IT WITH", "ABOUT"], rows))
        return
    [page] = found
    run.answer({**_named(page), "text": page.text}, lambda: _show(run, page))


def _named(page: ManualPage) -> dict[str, str]:
    return {"name": page.name, "title": page.title}


def _contents(manual: Manual) -> Page:
    width = max(len(each.name) for each in manual.pages)
    for purpose, pages in manual.by_purpose():
        yield [f"{purpose}:", *(f"  {each.name:{width}}  {each.title}" for each in pages), ""]
    yield "Read one, or ask: etcd-dr docs recovery, etcd-dr docs lost key"


def _show(run: Run, page: ManualPage) -> None:
    if not run.screen.is_terminal:
        run.screen.write(page.text)
        return
    from rich.console import Console
    from rich.markdown import Markdown

    console = Console(file=run.screen.stream, width=run.screen.width, height=25, highlight=False, emoji=False)
    with console.capture() as capture:
        console.print(Markdown(page.text, hyperlinks=False))
    drawn = "\n".join(line.rstrip() for line in capture.get().split("\n"))
    if not _is_paged(drawn, run):
        run.screen.write(drawn)


def _is_paged(text: str, run: Run) -> bool:
    """Show a text through the user's pager, as git does, and say whether there was one.

    Without PAGER it is less; an empty one means none. LESS=FRX, where it is not set: what fits on the screen is only
    printed, colours stay colours, and the text stays on the screen.
    """
    import signal
    import subprocess
    from shutil import which

    pager = run.environment.get("PAGER", "less -R" if which("less", path=run.environment.get("PATH")) else "")
    if not pager.strip() or not run.screen.can_redraw:
        return False
    run.process.stdout.flush()
    # Ctrl-C belongs to the pager: less ends a search with it, and would be left alone with the terminal.
    before = signal.signal(signal.SIGINT, lambda *_: None)
    try:
        environment = {"LESS": "FRX", **run.environment}
        shell = ["/bin/sh", "-c", pager]
        with subprocess.Popen(shell, stdin=subprocess.PIPE, stdout=run.process.stdout, env=environment) as process:
            process.communicate(text.encode(errors="replace"))  # whoever quits early has read enough
    finally:
        signal.signal(signal.SIGINT, before)
    return process.returncode not in _NOT_RUN


def completion(run: Run, options: Completion) -> None:
    from etcd_dr.errors import UsageError

    yours = options.shell or os.path.basename(run.environment.get("SHELL", ""))  # noqa: PTH119 - as above
    if yours not in SCRIPTS:
        said = "is no shell that can be helped" if yours else "no shell is named"
        raise UsageError(said, subject=yours, next_step="Name one: etcd-dr completion bash")
    run.screen.write(SCRIPTS[yours] + "\n")


def version(run: Run) -> None:
    run.answer(versions, lambda: run.screen.write(version_text()))
