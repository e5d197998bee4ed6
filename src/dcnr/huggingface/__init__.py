"""Models in the format of ``transformers``: folders with ``config.json``, ``model.safetensors`` and ``tokenizer.json``.

=================  ==========================================================================================
``importing``      reads a folder: :func:`read_pretrained`
``exporting``      writes one: :func:`write_pretrained`
``families``       the supported families as a table: what their fields mean, and the names of their tensors
``decoder``        what the families have in common, and the graph that follows from it
``recognition``    finds out whether a graph is such a decoder, whatever its nodes are called
``fields``         values of ``config.json``, checked
``common_fields``  fields of ``config.json`` that belong to no family: refused, harmless or unknown
``weight_files``   safetensors files, read and written by parts
``small_files``    the files beside them
``hub``            downloads models from the Hugging Face Hub
``hub_cache``      the folders in which downloaded models are kept
=================  ==========================================================================================
"""

from dcnr.huggingface.exporting import write_pretrained
from dcnr.huggingface.importing import Folder, read_definition, read_pretrained

__all__ = ["Folder", "read_definition", "read_pretrained", "write_pretrained"]
