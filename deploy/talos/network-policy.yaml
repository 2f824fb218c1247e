# Allows egress to the Talos API on the control plane nodes, DNS and the object store. Replace the addresses with your
# own.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: etcd-dr-talos
  namespace: etcd-dr
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: etcd-dr
  policyTypes:
    - Egress
  egress:
    - ports:
        - {protocol: UDP, port: 53}
        - {protocol: TCP, port: 53}
    - to:
        - ipBlock: {cidr: 10.0.0.0/24} # the control plane nodes
      ports:
        - {protocol: TCP, port: 50000} # for direct access to etcd, add 2379
    - ports:
        - {protocol: TCP, port: 443} # the object store
