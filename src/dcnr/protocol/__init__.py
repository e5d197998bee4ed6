"""The wire protocol: the messages between peers, one file per topic. :mod:`dcnr.protocol.messages` is their common namespace."""
