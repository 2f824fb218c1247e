"""The rules for RKE2, which extend those for k3s."""
