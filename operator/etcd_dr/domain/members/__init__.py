"""The state of etcd members as observed through their APIs: membership, status and quorum."""
