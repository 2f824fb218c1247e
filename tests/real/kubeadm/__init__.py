"""Real control planes for tests: machines with systemd, kubeadm's own cluster on them, and this project's chart in it.

machines.py    a switch, the nodes and a workstation, all in namespaces of this test run
cluster.py     `kubeadm init`, `join`, `reset`, and whether Kubernetes works
store.py       an S3 server outside the cluster
protected.py   the chart in the cluster, and the command on the workstation
sites.py       kubeadm and systemd clusters that are protected as the README describes
user.py        a person who runs the README's commands on a machine
pods.py        etcd as a StatefulSet on one node (pods.yaml), and a client that writes
disasters.py   what happens to control planes
fixtures.py    all of it for tests, or the reason why this computer cannot have it
"""
