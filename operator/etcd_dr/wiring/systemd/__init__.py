"""Builds the adapters and workflows for etcd as a systemd unit."""
