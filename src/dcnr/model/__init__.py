"""Networks as data: definition, checks, node types, estimates. Nothing here does input or output."""
