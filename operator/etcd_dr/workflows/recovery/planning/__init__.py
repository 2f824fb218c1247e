"""Lists the possible methods (`overview`), and creates the plan for one of them (`drafting`)."""
