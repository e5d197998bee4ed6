"""Placement: partitions a model into pipeline stages on PNodes, or chooses the updaters of data-parallel training."""
