"""The scripts that write a file on a node, when the client is killed during the transfer."""

import subprocess

import pytest

from etcd_dr.adapters.nodes import scripts

BODY = b"kind: Pod\n"


@pytest.mark.parametrize("sent", [0, 1, len(BODY) - 1])
@pytest.mark.parametrize(
    ("script", "arguments", "before"),
    [
        pytest.param(scripts.PUT_FILE, ["600"], {}, id="put"),
        pytest.param(scripts.REPLACE_FILE, ["600", "recovery-id"], {"file": b"original"}, id="replace"),
        pytest.param(scripts.WRITE_FILE, ["600"], {"file": b"original"}, id="write"),
    ],
)
def test_interrupted_transfer_changes_nothing_and_can_be_repeated(tmp_path, script, arguments, before, sent):
    for name, body in before.items():
        (tmp_path / name).write_bytes(body)
    command = ["sh", "-c", scripts.PREAMBLE + script, "sh", tmp_path / "file", *arguments, str(len(BODY))]

    interrupted = subprocess.run(command, input=BODY[:sent], capture_output=True, check=False)

    assert interrupted.returncode == 1
    assert {path.name: path.read_bytes() for path in tmp_path.iterdir()} == before
    subprocess.run(command, input=BODY, check=True)
    assert (tmp_path / "file").read_bytes() == BODY
