"""The journal of a running recovery, and the progress that is derived from it."""
