"""Determines the state of each member and of the quorum from the observed facts. Start with `assessor`."""
