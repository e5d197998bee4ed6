"""Reads a community's documents in a sandbox, and cuts them into passages.

A format has an entry in three tables: ``reader`` maps file names to formats, ``extraction`` has their readers, and
``visible_text`` the text that a reader must not lose.
"""
