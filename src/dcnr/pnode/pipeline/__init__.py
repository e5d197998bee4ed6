"""A PNode's pipeline stage: forward and backward passes of microbatches, the exchange of activations, and the optimizer step."""
