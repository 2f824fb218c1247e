"""The `etcd-dr recover` and `etcd-dr restore` commands, which assess a cluster and plan and run its recovery."""
