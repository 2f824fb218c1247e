"""The one source of past key versions: etcd's own history, the change log and the snapshots."""
