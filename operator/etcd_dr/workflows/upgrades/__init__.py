"""Workflows that check and rehearse etcd upgrades and preserve a rollback path. They never modify a member."""
