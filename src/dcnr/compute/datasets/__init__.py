"""Dataset preparation from tables, text and remote sources."""
