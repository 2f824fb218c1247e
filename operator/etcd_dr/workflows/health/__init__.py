"""Workflows that probe etcd members concurrently. Failed probes are returned as results instead of raised."""
