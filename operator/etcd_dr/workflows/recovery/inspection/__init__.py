"""Reads the state of the members, the nodes and the store. Start with `assess`."""
