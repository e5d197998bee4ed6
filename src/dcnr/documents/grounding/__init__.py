"""Grounds an answer in excerpts: the prompt before it is generated, and citations and quoted lists afterwards."""
