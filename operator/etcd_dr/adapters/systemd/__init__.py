"""Finds and controls the systemd unit that runs etcd on a node."""
