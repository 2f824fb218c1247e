"""The `etcd-dr snapshot`, `etcd-dr drill` and `etcd-dr config keygen` commands."""
