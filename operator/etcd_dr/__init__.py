"""Disaster recovery for etcd, with verified snapshots, quorum monitoring and guided recovery."""

__version__ = "0.1.0"
