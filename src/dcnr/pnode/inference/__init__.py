"""The model replicas that a PNode serves."""
