"""Arithmetic of data-parallel training: local gradients, their quantization, sharding, reduction and the optimizer step."""
