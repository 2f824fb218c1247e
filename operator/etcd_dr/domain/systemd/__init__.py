"""The rules for etcd as a systemd unit. They use kubeadm's rules for the Kubernetes control plane."""
