"""Recovery readiness: RPO and RTO evaluation, the readiness verdict and the break-glass kit."""
