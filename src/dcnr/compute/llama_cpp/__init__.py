"""Serving on a GPU: llama.cpp's library as a second decoder, which only supplies logits. They are close to the CPU's, but not equal."""
