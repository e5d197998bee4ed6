"""``dcnr model check``: compares the import of a pretrained model with ``transformers``, without holding the model in memory."""
