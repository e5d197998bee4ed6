"""The child processes that run untrusted chat templates and compile untrusted grammars, with limited time and memory."""
