"""Compares a default restore with an exact one, after random histories of a real Kubernetes control plane."""
