"""Predicts what a restore does to etcd's clients other than Kubernetes, and keeps their locks with the right holder.

No rule depends on a particular product. `leases.py` decides about the keys with a lease, `impact.py` groups the results
for plans and reports, and `summary.py` describes them.
"""
