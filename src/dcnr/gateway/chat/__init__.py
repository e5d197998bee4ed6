"""Chat templates: programs in the language of Jinja, published with a model, that make its prompt of a conversation."""
