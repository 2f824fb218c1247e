"""Observes the workloads through the Kubernetes API after a recovery."""
