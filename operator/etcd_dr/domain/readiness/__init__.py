"""Recovery readiness: RPO and RTO evaluation, the readiness verdict, monthly reports and the break-glass kit."""
