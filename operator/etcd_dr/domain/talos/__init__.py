"""The rules for Talos, whose nodes have a machine API but no shell."""
