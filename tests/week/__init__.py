"""Plays both tutorials for founders, and measures them. ``make week`` does so at the real size, and ``test_week.py`` with a tiny model.

Start with ``story.py``.
"""
