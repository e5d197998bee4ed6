"""LoRA on the quantized weights that serve (QLoRA): training with the native kernels, without torch, and with equal bits on every CPU."""
