"""Finds past versions of etcd keys, and restores them to a running cluster."""
