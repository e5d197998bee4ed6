"""``dcnr doctor``: diagnostics of this machine's setup, numeric class and hardware."""
