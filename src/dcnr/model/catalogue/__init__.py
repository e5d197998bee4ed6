"""The catalogue's entries, one file per family; :mod:`dcnr.model.types` joins them."""
