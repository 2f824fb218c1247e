"""The `etcd-dr upgrade` commands, which never modify the cluster."""
