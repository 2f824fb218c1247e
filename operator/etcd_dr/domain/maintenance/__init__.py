"""Maintenance of a running cluster: defragmentation planning and advice on the NOSPACE alarm."""
