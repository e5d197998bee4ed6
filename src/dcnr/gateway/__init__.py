"""The HTTP gateway: an OpenAI-compatible API, and the dashboard. ``application`` joins the groups of endpoints, one per file."""
