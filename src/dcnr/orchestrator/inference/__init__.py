"""Answers from a trained model: generation, forward passes and evaluation."""
