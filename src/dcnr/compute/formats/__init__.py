"""Import and export of models in the format of ``transformers``: ``config.json``, ``model.safetensors`` and ``tokenizer.json``.

Start at :mod:`.importing` and :mod:`.exporting`. :mod:`.families` is the table of the supported architectures, :mod:`.decoder` builds their
graph, :mod:`.recognition` matches a graph against it, :mod:`.hub` downloads models, and :mod:`.adapters` reads and writes the LoRA
adapters of ``peft``. :mod:`.gguf` reads and writes the files of llama.cpp and Ollama.
"""

from dcnr.compute.formats.exporting import write_pretrained
from dcnr.compute.formats.importing import Folder, read_definition, read_pretrained

__all__ = ["Folder", "read_definition", "read_pretrained", "write_pretrained"]
