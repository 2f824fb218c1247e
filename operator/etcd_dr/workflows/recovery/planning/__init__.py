"""Lists the possible methods (`overview`), and gathers the facts with which `recovery.drafting` creates a plan."""
