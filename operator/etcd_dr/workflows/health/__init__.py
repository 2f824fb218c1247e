"""Workflows that probe etcd members concurrently. If a probe fails, the error is returned, not raised."""
