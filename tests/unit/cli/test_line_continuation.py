"""Long commands are broken into lines that a shell reads as the same command."""

import io
import subprocess

import pytest

from etcd_dr.cli.line_continuation import wrap_command
from etcd_dr.cli.output import Screen, draw, hint_block
from etcd_dr.hints import ShellCommand, hint

COMMAND = (
    "etcd-dr recover resume --store 's3://company-backups?region=eu-central-1&endpoint=https://s3.example.com' "
    "--ssh-node cp1=10.0.0.1 --ssh-node cp2=10.0.0.2 --ssh-option 'ProxyCommand=connect --to  %h' "
    '--identity "my key" 20260820T030000Z-000000000003'
)


def shell_arguments(script: str) -> str:
    program = script.replace("etcd-dr", "printf '<%s>'", 1)
    return subprocess.run(["sh", "-c", program], capture_output=True, text=True, check=True).stdout


@pytest.mark.parametrize("columns", [30, 80, 200])
def test_command_on_a_terminal_can_be_pasted(columns: int) -> None:
    draw(Screen(output := io.StringIO(), columns=columns), hint_block(hint("Run:", ShellCommand(COMMAND))))

    lines = output.getvalue().splitlines()[1:]
    assert max(map(len, lines)) <= 120
    assert shell_arguments("\n".join(lines)) == shell_arguments(COMMAND)


def test_piped_command_stays_on_one_line() -> None:
    draw(Screen(output := io.StringIO()), hint_block(hint("Run:", ShellCommand(COMMAND))))

    assert COMMAND in output.getvalue()


@pytest.mark.parametrize(
    "command", ["etcd-dr status --store /a # or --store /b", "etcd-dr status --store 'a --b", "ssh a --long --options"]
)
def test_command_is_not_broken_if_that_could_change_it(command: str) -> None:
    assert wrap_command(command, 10) == [command]
