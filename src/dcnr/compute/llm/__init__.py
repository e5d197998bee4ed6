"""``dcnr.LLM``: inference and LoRA fine-tuning in the caller's process, with the code and the bits of a PNode. Start at :mod:`.llm`."""
