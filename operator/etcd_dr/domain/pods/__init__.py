"""The rules for etcd in a StatefulSet."""
