"""The built-in node types, one file per family; :mod:`dcnr.model.types` joins them into the catalogue."""
