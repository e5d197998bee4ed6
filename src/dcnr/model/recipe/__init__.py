"""What a training run computes, wherever it runs: its recipe, its dataset, the order of examples, and how they fit a model."""
