"""Temporary etcd servers on this machine."""
