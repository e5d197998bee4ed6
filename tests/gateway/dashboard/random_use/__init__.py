"""Three people who use the pages at random, over connections that lose and delay requests."""
