"""Rules of the operator: leader election, custom resource requests and notifications."""
