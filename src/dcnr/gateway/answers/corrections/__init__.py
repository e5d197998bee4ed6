"""Matches questions with the corrections that members have reviewed. Start reading at ``lookup``."""
