"""Peer-to-peer distribution of the weights of releases: the tracker of the PNodes' caches, and the schedule of their downloads."""
