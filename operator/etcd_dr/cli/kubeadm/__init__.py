"""The options, prompts and output for kubeadm."""
