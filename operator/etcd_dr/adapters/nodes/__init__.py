"""The shared code that inspects and controls a node through a shell.

Nodes need only a POSIX shell, coreutils and tar. External input is always passed to scripts as arguments and is never
interpolated into them.

Each platform that has a shell provides an `EtcdService` that finds, stops, starts and reconfigures etcd.
These platforms share the operations that could lose data (see `data_directory`), and all must pass
tests/contract/test_control_plane.py.
"""
