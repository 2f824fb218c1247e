"""Calculates and describes the writes that each recovery method would lose."""
