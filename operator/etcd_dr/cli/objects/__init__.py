"""The `etcd-dr objects` commands, which inspect and restore individual Kubernetes objects."""
