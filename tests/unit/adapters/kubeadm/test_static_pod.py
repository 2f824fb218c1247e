"""Inspecting a static pod whose configuration file was edited after etcd started."""

from __future__ import annotations

import os
import shutil
import subprocess
from pathlib import Path

from real.peers.stub_node import StubNode


def test_data_directory_is_uncertain_if_the_config_file_no_longer_matches_the_process(tmp_path: Path) -> None:
    node = StubNode(tmp_path, "env", f"PATH=BIN:{os.environ['PATH']}", "sh")
    node.container_data_dir = str(node.data)
    node.create_data_directory()
    config = node.data / "etcd.yml"
    config.write_text(f"data-dir: {node.data}\n")
    node.write_manifest("etcd.yaml", ["etcd", f"--config-file={config}"])
    program = shutil.copy("/bin/sh", tmp_path / "kubernetes" / "etcd")
    script = f"exec 3< {node.data}/member/snap/db; echo started; read -r _"

    with subprocess.Popen(
        [program, "-c", script, f"--config-file={config}"], stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as process:
        process.stdout.readline()
        before = node.node().inspect(deadline=60)
        config.write_text(f"data-dir: {node.data}/new\n")
        after = node.node().inspect(deadline=60)

    assert before.etcd.data_dir == str(node.data)
    assert after.etcd is None
    assert after.data is None
    assert str(config) in after.launch_advice
