"""Seeded simulations of a served model whose untrusted pipeline stages lie."""
