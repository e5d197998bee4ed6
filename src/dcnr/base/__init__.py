"""What every package needs, and what knows nothing of models or networks.

- ``platform``: the operating system, with all that differs between Linux, macOS and Windows.
- ``limits``: the limits that several modules share, and the version. ``installation``: the installed extras.
- ``decoding``, ``json_documents``, ``arrays``: bytes as text, as JSON and as NumPy arrays.
- ``sizes``, ``name_lists``, ``keywords``: sizes and names in messages, and options as keyword arguments.
- ``message``, ``privacy``: the base class of messages, and the levels of privacy that they carry.
"""
