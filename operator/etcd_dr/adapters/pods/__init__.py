"""Finds, reaches and controls the etcd members of a StatefulSet through the Kubernetes API."""
