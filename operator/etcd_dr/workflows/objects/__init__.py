"""Workflows that find, compare and restore individual Kubernetes objects."""
