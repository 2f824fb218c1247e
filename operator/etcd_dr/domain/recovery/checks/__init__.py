"""Decides whether the nodes and the Kubernetes version allow a plan to run."""
