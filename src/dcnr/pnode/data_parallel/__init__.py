"""A PNode's roles in data-parallel training: contributor, reducer and updater."""
