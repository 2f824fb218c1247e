"""Workflows for etcd as a systemd service."""
