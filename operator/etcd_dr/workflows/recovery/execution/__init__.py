"""The executor, which runs, resumes or aborts a plan and writes its journal. Start with `run`."""
