"""Adapters that inspect and control the nodes that run etcd, with one module per platform.

Nodes need only a POSIX shell, coreutils and tar. External input is always passed to scripts as arguments and is never
interpolated into them.

Each platform provides an `open_nodes` function and an `EtcdService` that finds, stops, starts and reconfigures etcd.
All platforms share the operations that could lose data (see `data_directory`), and all must pass
tests/contract/test_control_plane.py.
"""
