"""The commands and output for etcd in a StatefulSet."""
