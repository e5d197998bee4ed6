"""Chat templates: Jinja programs, published with a model, that turn a conversation into its prompt."""
