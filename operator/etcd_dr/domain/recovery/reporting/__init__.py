"""The report of a recovery that has ended, with the tasks that remain for the user."""
