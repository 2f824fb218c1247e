"""The rules for k3s, whose server embeds etcd."""
