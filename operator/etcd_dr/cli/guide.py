"""The `version`, `options` and `docs` commands."""

from __future__ import annotations

import platform
import signal
import subprocess
import sys
from collections.abc import Iterable
from pathlib import Path
from shutil import which
from typing import TYPE_CHECKING

import click

from etcd_dr import __version__
from etcd_dr.cli.command import Command, write_options
from etcd_dr.cli.global_options import GLOBAL_PARAMETERS
from etcd_dr.cli.invocation import Invocation, pass_invocation
from etcd_dr.cli.output import Page, hint_block, table
from etcd_dr.cli.stop_hints import READ_ONLY_HINT
from etcd_dr.documents.guide import ManualEntryDocument, ManualIndexDocument, ManualPageDocument, VersionDocument
from etcd_dr.hints import ShellCommand, hint

if TYPE_CHECKING:
    from etcd_dr.adapters.manual import Manual, ManualPage

_SHELL_FAILURE_STATUSES = (126, 127)  # The shell's exit statuses for "not executable" and "not found".


@click.command("options", cls=Command, when_stopped=READ_ONLY_HINT)
@pass_invocation
def options(invocation: Invocation) -> None:
    """List the options that every command accepts.

    You can specify these options before or after the command name.

    Examples:
      # List the global options
      etcd-dr options
    """
    context = click.get_current_context()
    formatter = context.make_formatter()
    formatter.write_text("Every command accepts these options, before or after its name.")
    write_options(GLOBAL_PARAMETERS, context, formatter)
    invocation.screen.write(formatter.getvalue())


@click.command("version", cls=Command, when_stopped=READ_ONLY_HINT)
@pass_invocation
def version(invocation: Invocation) -> None:
    """Print version information.

    Shows the versions of etcd-dr, Python and the main libraries.

    Examples:
      # Print the versions as JSON
      etcd-dr version -o json
    """
    document = VersionDocument(
        version=__version__,
        python=platform.python_version(),
        platform=platform.platform(),
        libraries=_library_versions(),
    )
    invocation.print_result(document, _version_page(document))


def _version_page(document: VersionDocument) -> Page:
    yield f"etcd-dr {document.version}", "whole"
    yield f"Python {document.python} on {document.platform}", "whole"
    yield ", ".join(f"{name} {version}" for name, version in document.libraries.items()), "whole"


def _library_versions() -> dict[str, str]:
    """Return the installed versions of the main dependencies.

    This function avoids `importlib.metadata`, which is slow because it parses each METADATA file with an email parser.
    """
    versions = dict.fromkeys(("boto3", "grpcio", "protobuf", "pydantic", "pyrage", "zstandard"), "missing")
    for directory in reversed(sys.path):  # Earlier entries take precedence, as they do for imports.
        try:
            names = [path.name for path in Path(directory).iterdir()]
        except OSError:
            continue
        for name in names:
            library, separator, _ = name.partition("-")
            if library in versions and separator and name.endswith(".dist-info"):
                versions[library] = _read_metadata_version(Path(directory, name, "METADATA")) or versions[library]
    return versions


def _read_metadata_version(file: Path) -> str:
    try:
        with file.open(encoding="utf-8") as lines:
            return next((line.partition(":")[2].strip() for line in lines if line.startswith("Version:")), "")
    except OSError:
        return ""


@click.command("docs", cls=Command, when_stopped=READ_ONLY_HINT)
@click.argument(
    "words", metavar="[WORD]...", nargs=-1, help="Page name, alert name, code, option, error message or question."
)
@pass_invocation
def docs(invocation: Invocation, *, words: tuple[str, ...]) -> None:
    """Read or search the manual.

    Shows the page or section that best matches your search terms. Without arguments, lists all pages. The manual is
    included in the program, so no network access is required.

    On a terminal, the page is shown with $PAGER, or with `less` if $PAGER is not set. Set PAGER=cat to disable paging.
    If the output is redirected, the page is printed as Markdown.

    Examples:
      # List all pages
      etcd-dr docs

      # Search by keywords
      etcd-dr docs lost key

      # Show the runbook for an alert
      etcd-dr docs EtcdDRQuorumLost
    """
    # Deferred because `version` must not load any adapters.
    from etcd_dr.adapters.manual import Manual

    manual = Manual.installed()
    if not words:
        invocation.print_result(_index_document(manual.pages), _table_of_contents(manual))
        return

    query = " ".join(words)
    matches = manual.find(query)
    if len(matches) > 1:
        rows = [
            (f"etcd-dr docs {page.name}", ": ".join(filter(None, (page.page_title, page.title)))) for page in matches
        ]
        invocation.print_result(_index_document(matches), table(["COMMAND", "TOPIC"], rows))
    else:
        [page] = matches
        document = ManualPageDocument(name=page.name, title=page.title, text=page.text)
        invocation.print_result(document, lambda: _show_page(invocation, page))
    # The note comes last, because a long page would scroll it off the screen.
    if unmentioned := " or ".join(map(repr, manual.unmentioned_words(query))):
        invocation.note(f"note: no page mentions {unmentioned}. The output shows the closest match.")


def _index_document(pages: Iterable[ManualPage]) -> ManualIndexDocument:
    return ManualIndexDocument(pages=[ManualEntryDocument(name=page.name, title=page.title) for page in pages])


def _table_of_contents(manual: Manual) -> Page:
    width = max(len(page.name) for page in manual.pages)
    for heading, pages in manual.contents():
        yield [f"{heading}:", *(f"  {page.name:{width}}  {page.title}" for page in pages), ""]
    yield hint_block(
        hint(
            "To read a page or search the manual, specify a page name or keywords:",
            ShellCommand("etcd-dr docs outage"),
            ShellCommand("etcd-dr docs lost key"),
        ),
        label="",
    )


def _show_page(invocation: Invocation, page: ManualPage) -> None:
    if not invocation.screen.is_terminal:
        invocation.screen.write(page.text)
        return

    # rich is slow to import and is needed only on a terminal.
    from rich.console import Console
    from rich.markdown import Markdown

    console = Console(
        file=invocation.screen.stream, width=invocation.screen.width, height=25, highlight=False, emoji=False
    )
    with console.capture() as capture:
        console.print(Markdown(page.text, hyperlinks=False))
    rendered = "\n".join(line.rstrip() for line in capture.get().split("\n"))
    if not _show_in_pager(rendered, invocation):
        invocation.screen.write(rendered)


def _show_in_pager(text: str, invocation: Invocation) -> bool:
    """Display text in the user's pager, and return False if no pager could be used.

    As in git, the default is less with LESS=FRX, and an empty PAGER disables paging.
    """
    pager = invocation.environment.get(
        "PAGER", "less -R" if which("less", path=invocation.environment.get("PATH")) else ""
    )
    if not pager.strip() or not invocation.screen.can_redraw:
        return False
    invocation.process.stdout.flush()
    # less uses Ctrl-C to cancel a search. If this process exited, it would orphan the pager on the terminal.
    previous_handler = signal.signal(signal.SIGINT, lambda *_: None)
    try:
        environment = {"LESS": "FRX", **invocation.environment}
        shell = ["/bin/sh", "-c", pager]
        with subprocess.Popen(
            shell, stdin=subprocess.PIPE, stdout=invocation.process.stdout, env=environment
        ) as process:
            process.communicate(text.encode(errors="replace"))  # The user may quit before reading everything.
    finally:
        signal.signal(signal.SIGINT, previous_handler)
    return process.returncode not in _SHELL_FAILURE_STATUSES
