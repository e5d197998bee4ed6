"""GGUF files of llama.cpp and Ollama: :mod:`.importing` reads them, and :mod:`.file`, :mod:`.text` and :mod:`.modelfile` write them."""
