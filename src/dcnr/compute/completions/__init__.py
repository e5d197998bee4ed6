"""Text completions in the terms of OpenAI's API, without HTTP: from the fields of a request to tokens, and from tokens to text.

The gateway and :class:`dcnr.LLM` share it, so equal settings give them equal prompts, grammars and texts.
"""
