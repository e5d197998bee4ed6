"""``dcnr init``: its questions, the commands that it runs, and the record from which it resumes."""
