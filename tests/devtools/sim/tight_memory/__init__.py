"""Seeds in which models, auditors and sessions compete for the memory of a few PNodes."""
