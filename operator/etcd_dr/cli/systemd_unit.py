"""The `etcd-dr config systemd-unit` command, which generates a systemd unit for the operator."""

from __future__ import annotations

import shutil
import sys
from collections.abc import Iterator
from contextlib import suppress
from datetime import timedelta
from pathlib import Path

import click

from etcd_dr.adapters.stores.mount_guard import SERVICE_STATE_DIRECTORY
from etcd_dr.cli.command import Command
from etcd_dr.cli.invocation import Invocation, pass_invocation
from etcd_dr.cli.stop_hints import READ_ONLY_HINT
from etcd_dr.config.model import Config
from etcd_dr.errors import ConfigError
from etcd_dr.hints import ShellCommand, hint

_ENVIRONMENT_FILE = "/etc/etcd-dr/environment"
_SHUTDOWN_MARGIN = timedelta(seconds=10)
# The service runs as root because root owns etcd's client keys, but it can write only to the configured directories.
# CAP_CHOWN lets it give new files to the owner of a directory store.
# Temporary files go to /var/tmp, because /tmp may be a tmpfs that is too small for the database.
_UNIT_TEMPLATE = """\
# Runs the etcd-dr operator on this machine. To install and start the unit, run:
#   etcd-dr config systemd-unit | sudo tee /etc/systemd/system/etcd-dr.service
#   sudo systemctl daemon-reload; sudo systemctl enable --now etcd-dr; journalctl -fu etcd-dr
# Put the store's credentials in {environment}, and make that file readable only by root:
#   S3:    AWS_ACCESS_KEY_ID=... and AWS_SECRET_ACCESS_KEY=...
#   Azure: AZURE_STORAGE_CONNECTION_STRING=...
#   GCS:   GOOGLE_APPLICATION_CREDENTIALS=/etc/etcd-dr/service-account.json
# After you change a variable, restart the service. Credential files are reloaded without a restart.
[Unit]
Description=etcd-dr operator: verified etcd snapshots and member monitoring
Wants=network-online.target
After=network-online.target time-sync.target
StartLimitIntervalSec=0
{mounts}
[Service]
ExecStart={program} operator --config {file}
EnvironmentFile=-{environment}
Environment=TMPDIR=/var/tmp
StateDirectory={state_directory}
Restart=always
RestartSec=10
TimeoutStopSec={stop_seconds}
KillMode=mixed

NoNewPrivileges=yes
CapabilityBoundingSet=CAP_DAC_READ_SEARCH CAP_DAC_OVERRIDE CAP_CHOWN
ProtectSystem=strict
ProtectHome=read-only
PrivateTmp=yes
PrivateDevices=yes
ProtectKernelTunables=yes
ProtectKernelModules=yes
ProtectControlGroups=yes
RestrictSUIDSGID=yes
{writable}
[Install]
WantedBy=multi-user.target
"""


@click.command("config systemd-unit", cls=Command, when_stopped=READ_ONLY_HINT)
@pass_invocation
def unit(invocation: Invocation) -> None:
    """Print a systemd unit that runs the operator.

    The service uses the current configuration. It runs as root, because root owns etcd's client keys. It can write only
    to the directories in the configuration, to /var/lib/etcd-dr-operator and to a private /var/tmp. If you add a
    directory to the configuration, regenerate the unit.

    Examples:
      # Install the unit
      etcd-dr config systemd-unit | sudo tee /etc/systemd/system/etcd-dr.service
    """
    config = invocation.config()
    file = invocation.config_file
    if config is None or file is None:
        raise ConfigError(
            "cannot generate the systemd unit because no configuration file was found",
            next_step=hint(
                "Specify the configuration file:",
                ShellCommand("etcd-dr config systemd-unit --config /etc/etcd-dr/etcd-dr.yaml"),
                "To create a configuration, see `etcd-dr docs getting-started`.",
            ),
        )
    program = _executable_path()
    writable_dirs = tuple(_writable_directories(config))
    if owner := _find_non_root_owner(program):
        invocation.note(
            hint(
                f"note: the unit runs as root, but the user {owner} can modify {program}. Install etcd-dr "
                "system-wide instead:",
                ShellCommand("sudo python3 -m venv /opt/etcd-dr"),
                ShellCommand("sudo /opt/etcd-dr/bin/pip install ..."),
            )
        )
    text = _UNIT_TEMPLATE.format(
        program=_quote_for_systemd(program),
        file=_quote_for_systemd(file.absolute()),
        environment=_ENVIRONMENT_FILE,
        state_directory=SERVICE_STATE_DIRECTORY.name,
        stop_seconds=round((config.operator.shutdown_grace + _SHUTDOWN_MARGIN).total_seconds()),
        mounts="".join(f"RequiresMountsFor={_quote_for_systemd(path)}\n" for path in writable_dirs),
        writable="".join(f"ReadWritePaths={_quote_for_systemd(path)}\n" for path in writable_dirs),
    )
    invocation.print_result({"unit": text}, lambda: invocation.screen.write(text))


def _writable_directories(config: Config) -> Iterator[Path]:
    yield from (store.directory.path for store in config.stores if store.directory is not None)
    if config.scratch_dir is not None:
        yield config.scratch_dir


def _executable_path() -> Path:
    """Return the absolute path of the running executable.

    Symlinks are not resolved, because pipx and uv may later move the file that a symlink points to.
    """
    return Path(shutil.which(sys.argv[0]) or sys.argv[0]).absolute()


def _find_non_root_owner(program: Path) -> str:
    for path in (program, program.resolve(), Path(sys.prefix)):
        with suppress(OSError, KeyError):
            if (owner := path.owner()) != "root":
                return owner
    return ""


def _quote_for_systemd(path: Path) -> str:
    """Quote a path and escape its `%` characters for use in a systemd unit file. See systemd.syntax(7)."""
    text = str(path).replace("%", "%%")
    if not any(character in text for character in " \t\"'\\$;"):
        return text
    return '"' + text.replace("\\", "\\\\").replace('"', '\\"').replace("$", "$$") + '"'
