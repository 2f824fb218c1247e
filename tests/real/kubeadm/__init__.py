"""Real control planes for tests: machines that run systemd, a kubeadm cluster on them, and the etcd-dr chart.

machines.py    the network, the nodes and the test host, all in Linux namespaces
cgroups.py     the cgroups of the machines, with cgroup v1 or v2
cluster.py     `kubeadm init`, `kubeadm join`, kubectl and readiness checks
store.py       an S3 server outside the cluster
emulators.py   Azure and Cloud Storage emulators outside the cluster
protected.py   a cluster with the chart installed, and the CLI on the test host
sites.py       kubeadm and systemd clusters that are protected as the README describes
production.py  a kubeadm site with a worker and encrypted Secrets, whose machines can be replaced
load_balancer.py  a load balancer for the API servers
user.py        a person who runs the README's commands on a machine
pods.py        etcd as a StatefulSet on one node (pods.yaml), and a client that writes to it
disasters.py   fault injection for control-plane nodes
fixtures.py    pytest fixtures
"""
