"""Chat datasets: examples for a chat model, read from files as conversations and tokenized with a release's chat template."""
