"""``dcnr bench``: a file for each benchmark."""
