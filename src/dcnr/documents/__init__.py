"""The text of a community's documents, without I/O: what is stored of them, how it is read in any language, and how a model is prompted with it."""
