"""``dcnr eval``: the loss and exact-match rate of language models on any data, computed by inference replicas on all PNodes."""
