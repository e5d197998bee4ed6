"""Backups: a mirror of a community's store in one file. ``archive`` is the file, and ``copying`` fills it and makes a store of it."""
