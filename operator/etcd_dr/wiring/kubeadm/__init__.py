"""Builds the adapters and workflows for kubeadm."""
