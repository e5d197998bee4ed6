"""A PNode's roles in data-parallel training: contributor, reducer and updater.

In place of an all-reduce, contributors send sums of quantized gradients through a sharded tree reduction (``exchange.py``) to the updater,
which runs the optimizer step and publishes the weight update (``updater.py``). A *slice* in field names is a shard.
"""
