"""The contents of the monthly backup report, and the rules that evaluate a month."""
