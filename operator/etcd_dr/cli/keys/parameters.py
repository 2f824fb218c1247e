"""The options that the `keys` commands share."""

from __future__ import annotations

from dataclasses import dataclass

import click

from etcd_dr.cli.parameters import (
    PATH_TEXT,
    POSITIVE,
    collect_options,
    dry_run_option,
    read_at_option,
    trust_unsigned_option,
    yes_option,
)
from etcd_dr.hints import format_flags

key_argument = click.argument("key_text", metavar="KEY", help="Key to look up, such as /apisix/routes/1.")
from_option = click.option(
    "--from",
    "from_",
    type=PATH_TEXT,
    metavar="SNAPSHOT",
    help="Read the keys from this source: a snapshot ID, `latest`, a database file or an etcd data directory. Use "
    "`now` for the running cluster.",
)
key_revision_option = click.option(
    "--at-revision",
    "--revision",
    "revision",
    type=POSITIVE,
    metavar="N",
    help="Read the keys at this etcd revision. `etcd-dr keys history` lists the revisions.",
)
escaped_option = click.option(
    "--escaped",
    is_flag=True,
    help=r"Interpret `\xNN` and `\\` in keys and prefixes. Tables print binary keys in this notation.",
)
show_values_option = click.option("--show-values", is_flag=True, help="Show the values, which may contain secrets.")


@dataclass(frozen=True, kw_only=True)
class KeySelectionOptions:
    """Options that select one etcd key, a prefix or all keys."""

    key: str | None = None
    prefix: str | None = None
    everything: bool = False
    escaped: bool = False


selection_options = collect_options(
    "selection",
    KeySelectionOptions,
    click.argument("key", metavar="[KEY]", required=False, help="Single key to select, such as /apisix/routes/1."),
    click.option("--prefix", metavar="PREFIX", help="Select all keys that start with this prefix."),
    click.option("--all", "everything", is_flag=True, help="Select all keys in etcd."),
    escaped_option,
)


@dataclass(frozen=True, kw_only=True)
class KeySourceOptions:
    """Options that select the snapshot or point in time from which to read keys."""

    from_: str | None = None
    at: str | None = None
    revision: int | None = None
    before_deletion: bool = False
    trust_unsigned: tuple[str, ...] = ()

    def format_args(self) -> str:
        return format_flags(
            {
                "--from": self.from_,
                "--at": self.at,
                "--at-revision": self.revision,
                "--before-deletion": self.before_deletion,
                "--trust-unsigned": self.trust_unsigned,
            }
        )


source_options = collect_options(
    "source",
    KeySourceOptions,
    from_option,
    read_at_option,
    key_revision_option,
    click.option(
        "--before-deletion", is_flag=True, help="Read the keys as they were just before their most recent deletion."
    ),
    trust_unsigned_option,
)


@dataclass(frozen=True, kw_only=True)
class KeyWriteOptions:
    """Options of the commands that write keys to the running cluster."""

    show_values: bool = False
    max_txn_ops: int = 128
    max_request_bytes: int = 1536 * 1024
    roll_back_kubernetes: bool = False
    quiet_period: str = "30s"
    dry_run: bool = False
    yes: bool = False

    def format_args(self) -> str:
        """Format the options that differ from their defaults."""
        changed = {name: value for name, value in vars(self).items() if value != getattr(KeyWriteOptions, name)}
        return format_flags({f"--{name.replace('_', '-')}": value for name, value in changed.items()})


write_options = collect_options(
    "write",
    KeyWriteOptions,
    show_values_option,
    click.option(
        "--max-txn-ops",
        type=POSITIVE,
        metavar="N",
        default=KeyWriteOptions.max_txn_ops,
        show_default=True,
        help="Write at most N keys in one transaction. A lower limit on the server is detected automatically.",
    ),
    click.option(
        "--max-request-bytes",
        type=POSITIVE,
        metavar="N",
        default=KeyWriteOptions.max_request_bytes,
        show_default=True,
        help="Send at most N bytes in one transaction. A lower limit on the server is detected automatically.",
    ),
    click.option(
        "--roll-back-kubernetes",
        is_flag=True,
        help="Allow rolling back the entire prefix of one Kubernetes cluster, which discards its later writes. Stop "
        "the cluster's API servers first.",
    ),
    click.option(
        "--quiet-period",
        metavar="TIME",
        default=KeyWriteOptions.quiet_period,
        show_default=True,
        help="With --roll-back-kubernetes, require that no client writes to the prefix for this long. The minimum "
        "is 15s.",
    ),
    dry_run_option,
    yes_option,
)


@dataclass(frozen=True, kw_only=True)
class KeysListOptions:
    selection: KeySelectionOptions
    deleted: bool
    since: str | None
    source: KeySourceOptions
    show_values: bool
