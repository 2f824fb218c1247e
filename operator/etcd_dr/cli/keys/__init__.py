"""The `etcd-dr keys` commands."""
