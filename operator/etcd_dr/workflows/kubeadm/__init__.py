"""The checks and recovery steps for a control plane that kubeadm manages."""
