"""Copies one store's logs and objects to another. Mirrors, standbys and backups all use it."""
