"""A later version's node types, kernel families and weight format, laid out as in the source, and added to it only while a test runs."""
