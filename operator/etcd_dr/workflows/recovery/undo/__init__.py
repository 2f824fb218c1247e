"""Finds the recovery to undo, and the newest state that it has discarded. The undo itself is an ordinary restore."""
