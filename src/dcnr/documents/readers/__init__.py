"""Reads a community's documents in a sandbox, and cuts them into passages.

``reader`` maps file names to formats, and ``extraction``, in the sandbox, has the table of their readers.
"""
