"""The rules for kubeadm, which runs the control plane as static pods."""
