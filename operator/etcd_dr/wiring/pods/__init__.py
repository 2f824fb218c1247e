"""Builds the adapters and workflows for etcd in a StatefulSet."""
