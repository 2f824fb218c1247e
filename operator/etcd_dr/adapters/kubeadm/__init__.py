"""Controls the static pods, the kubelet and kubeadm on a node that is accessed through a shell."""
