"""Serves datasets and VNode states (weights, optimizer state) to PNodes and clients, against short-lived access tokens."""
