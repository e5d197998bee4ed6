"""Sessions whose microbatches are computed by any number of PNodes: who computes what, and with which weights."""
