"""The fork server, which preloads the command line and the code of orchestrators or PNodes."""
