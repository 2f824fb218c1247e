"""`python -m tools.commands_page`: write docs/reference/cli.md from what `--help` says of each command.

A test fails when the page and the commands differ.
"""

from __future__ import annotations

import re
import textwrap
from collections.abc import Iterator

from etcd_dr.cli.guide import ALIASES
from etcd_dr.commands import ROOT, GlobalOptions
from etcd_dr.config.layers import DISCOVERY_FIELDS, ETCDCTL_FIELDS
from etcd_dr.grammar import Command, Option

from .reference import MANUAL, REFERENCE, linked

PAGE = REFERENCE / "cli.md"

_INTRODUCTION = """\
# The command

<!-- Made from the commands by `python -m tools.commands_page`; change their docstrings and help texts. -->

A configuration file ([configuration.md](configuration.md)) names clusters, stores and keys for good. Without one, a
shell in which `etcdctl` works needs little more:

```
export ETCDCTL_ENDPOINTS=https://10.0.0.1:2379,https://10.0.0.2:2379 ETCDCTL_CACERT=... ETCDCTL_CERT=... ETCDCTL_KEY=...
etcd-dr snapshot save --store s3://backups/etcd --recipient age1...
```

## Options that every command takes

{everywhere}

- They stand before or after the command's name, and lie over the file. etcdctl's variables count only where no file
  describes the cluster, because a shell that was used for another one must not redirect this one; a line on standard
  error says which do not count.
- `--store` takes the name of a store of the configuration, a directory, and every URL that a table shows. The query of
  an `s3://` URL takes the settings of `stores[].s3` but `tags`: `?endpoint=https://s3.example&sse=aws:kms`. Access keys
  are refused there; they come from the usual AWS environment or from files.
- A store with one cluster needs no `--cluster`. The first one of a new store is called `default` unless it is named.
- The user of etcd may also come from `ETCDCTL_USER=name:password`, the talosconfig from `TALOSCONFIG`. Every setting of
  the file has a variable, such as `ETCD_DR_ENCRYPTION__ENABLED`, `ETCD_DR_TRUST__SIGNERS` and `ETCD_DR_LOG__LEVEL`.
- Without `--cacert` this machine's own authorities count. An IPv6 address stands in brackets: `https://[fd00::5]:2379`.
- `--dial-timeout` (`etcd.dial_timeout`) bounds one attempt to connect, `--command-timeout` (`etcd.request_timeout`,
  `health.timeout`) one short question: `500ms`, `5s`, `1m30s`. Neither bounds a snapshot's stream or a recovery.

### Members that are not checked

With `--insecure-skip-tls-verify` a member is asked whatever its certificate says. Client certificate and password are
sent all the same, so whoever answers there gets the password. `recover run`, `resume` and `abort` refuse it, because
they stop etcd and remove members by what the members say. To trust one self-signed certificate instead, fetch it,
compare it with the file on the member's host, and name it as the authority:

```
openssl s_client -connect 10.0.0.1:2379 </dev/null | openssl x509 > member.crt
etcd-dr health --endpoints https://10.0.0.1:2379 --cacert member.crt
```

## Naming a snapshot

| way | means |
| --- | --- |
| `20260820T030000Z-9f2c41d07b6a` | its id |
| `20260820T03`, `9f2c` | the beginning of its id or of its token, at least four characters |
| `latest` | the newest one |
| `latest-verified` | the newest one that is proven; after a loss of all data the last one from before |
| `--at TIME` | as it was then: `2026-12-21 10:42:13`, `10:42`, `10m` (ago); without a zone it is UTC |
| `--at-revision N` | as it was at that revision of etcd |

Where [changes are recorded](../changes.md), a time or a revision is exactly that moment, or with a note the last one
before it; else, and always for `snapshot pin`, `unpin` and `delete`, it is the newest snapshot by then. Where signers
are trusted, only an id means a snapshot that nobody vouches for, and `--trust-unsigned ID` lets its content be used.

## What it prints

Answers go to standard output, as a table or as [JSON](json-output.md); progress, notes and errors go to standard error.
The commands of a next step repeat the options of the call, never a password. How it ended is the [exit
status](exit-statuses.md). What changes something has `--dry-run` or a plan, and asks for the cluster's name unless
`--yes` is said; without a terminal it ends at once. Ctrl-C stops work cleanly, and a second one insists. `NO_COLOR` and
`TERM=dumb` are obeyed.

## Names of other tools

{others}
What would change something, such as `defrag` or `restore`, does nothing and is answered with the command for it.
"""

_OPTION = re.compile(r"(?<![\w-])--?[a-z][\w-]*(?: (?:json\b|[A-Z]{2}[A-Z,/]*|\d+))*")
"""An option in running text, with a value such as FILE."""
_PAGES = {
    "snapshot": "snapshots",
    "recover": "recovery",
    "objects": "objects",
    "upgrade": "upgrades",
    "request": "kubernetes",
    "notify": "notifications",
    "health": "health",
    "doctor": "health",
    "readiness": "status-page",
    "objectives": "objectives",
    "watch": "watching",
    "report": "report",
    "keygen": "security",
    "operator": "install",
}
"""Where there is more about a command or a group."""


def page() -> str:
    """Return the whole page."""
    names = ", ".join(f"`{name}`".replace(" ", "\0") for name in sorted(ALIASES) if " " in name)
    others = textwrap.fill(f"Users of other tools can type {names}.", 120, break_on_hyphens=False).replace("\0", " ")
    return _INTRODUCTION.format(everywhere="\n".join(_everywhere()), others=others) + "".join(
        f"\n{linked(section)}" for section in _sections()
    )


def _sections() -> Iterator[str]:
    for command in ROOT.every():
        more = _PAGES.get(command.words.partition(" ")[0], "")
        yield "\n\n".join(_section(command, more if (MANUAL / f"{more}.md").is_file() else "")) + "\n"


def _section(command: Command, more: str) -> Iterator[str]:
    yield f"## {command.words}"
    yield from told(command)
    rows = [_row(each) for each in command.options.every()]
    if rows:
        yield "\n".join(["| option | means |", "| --- | --- |", *rows])
    if more:
        yield f"More: [{more}]({more}.md)"


def told(command: Command) -> list[str]:
    """Return what `--help` says of a command, a paragraph each, with commands and options marked as such."""
    paragraphs = command.text.strip().split("\n\n")
    return [textwrap.fill(_marked(text), 120, break_on_hyphens=False, break_long_words=False) for text in paragraphs]


def _marked(text: str) -> str:
    """Return a text with its commands and options as code; what is code already stays."""
    parts = " ".join(text.split()).split("`")
    for number in range(0, len(parts), 2):
        parts[number] = _OPTION.sub(r"`\g<0>`", parts[number])
    return "`".join(parts)


def _row(option: Option) -> str:
    text = option.help.replace("|", r"\|")
    if not option.names:
        return f"| `{option.value.upper()}` | {text} |"
    value = f" {option.value}" if option.value and "<" not in option.value else "" if option.is_flag else " N"
    names = ", ".join(f"`{name}{value}`" for name in (*option.names, *option.opposite))
    default = option.default_told if value and option.default() else ""
    return f"| {names} | {text}{f' Default: {default}.' if default else ''} |"


def _everywhere() -> Iterator[str]:
    yield "| option | variable | means |"
    yield "| --- | --- | --- |"
    for name, option in GlobalOptions.rows().items():
        text, _, variable = option.help.removesuffix("].").partition(" [env: ")
        if name in (*ETCDCTL_FIELDS, *DISCOVERY_FIELDS):
            variable = f"ETCDCTL_{name.upper()}"
        row = _row(option).split(" | ")[0]
        yield f"{row} | {f'`{variable}`' if variable else ''} | {text.removesuffix('.')}. |"


if __name__ == "__main__":
    PAGE.write_text(page(), encoding="utf-8")
