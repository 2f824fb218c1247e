"""The options of the commands that select or store a snapshot."""

from __future__ import annotations

import os
import stat
from dataclasses import dataclass
from pathlib import Path

import click

from etcd_dr.cli.parameters import NON_NEGATIVE, collect_options, read_at_option, revision_option
from etcd_dr.errors import UsageError

BACKUP_PATH_HELP = (
    "A path or URL selects a backup of another tool: a snapshot file, an archive, a data directory, or the newest "
    "intact backup in a directory or bucket."
)

label_option = click.option(
    "--label", metavar="KEY=VALUE", multiple=True, help="Add a label to the manifest. Can be repeated."
)
overwrite_option = click.option("--overwrite", is_flag=True, help="Overwrite FILE if it exists.")
read_revision_option = revision_option("Read the data as of this etcd revision.")
no_copy_option = click.option("--no-copy", is_flag=True, help="Do not copy to the cluster's other stores.")


@dataclass(frozen=True, kw_only=True)
class RestorePointOptions:
    """Options that select a snapshot or a point in time between two snapshots."""

    snapshot: str | None = None
    at: str | None = None
    revision: int | None = None

    def reject_restore_point(self) -> None:
        """Raise UsageError if a time or revision is combined with the path in `snapshot`."""
        if self.at is not None or self.revision is not None:
            raise UsageError(
                "--at and --at-revision apply only to the snapshots in a store",
                subject=self.snapshot or "",
                next_step="Remove the option, and specify the file that has the data you want.",
            )


restore_point_options = collect_options(
    "selection",
    RestorePointOptions,
    click.argument(
        "snapshot", metavar="[SNAPSHOT]", required=False, help="Snapshot ID, ID prefix, `latest` or `latest-verified`."
    ),
    read_at_option,
    read_revision_option,
)
restore_point_or_path_options = collect_options(
    "selection",
    RestorePointOptions,
    click.argument(
        "snapshot",
        metavar="[SNAPSHOT | PATH]",
        required=False,
        help=f"Snapshot ID, ID prefix, `latest` or `latest-verified`. {BACKUP_PATH_HELP}",
    ),
    read_at_option,
    read_revision_option,
)
stored_snapshot_options = collect_options(
    "selection",
    RestorePointOptions,
    click.argument(
        "snapshot", metavar="[SNAPSHOT]", required=False, help="Snapshot ID, ID prefix, `latest` or `latest-verified`."
    ),
    click.option(
        "--at",
        metavar="TIME",
        help="Select the latest snapshot taken at or before this time, such as 2026-08-20T03:00:00Z.",
    ),
    click.option(
        "--revision", type=NON_NEGATIVE, metavar="N", help="Select the latest snapshot at or before this etcd revision."
    ),
)


def reject_special_file(to: Path) -> None:
    """Raise UsageError if the destination is a device, a pipe or a socket.

    Saving to such a path would replace the special file with a regular file.
    """
    try:
        mode = os.stat(to).st_mode  # noqa: PTH116 - follows symbolic links
    except (OSError, ValueError):
        return
    if not stat.S_ISREG(mode) and not stat.S_ISDIR(mode):
        raise UsageError(
            "the destination is a device or a pipe, not a regular file",
            subject=str(to),
            next_step="Specify a regular file. To write to standard output, use `etcd-dr snapshot download --to -`.",
        )
