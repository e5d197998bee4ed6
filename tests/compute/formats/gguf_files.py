"""Tiny GGUF files, and changed copies of them."""

import hashlib
import json
import subprocess

import gguf
import numpy as np

from dcnr.compute.formats.gguf.reader import read_header
from dcnr.compute.formats.gguf.sources import local_part
from tests import llama_cpp
from tests.compute.formats.test_gguf import Weights


def exported(folder, model_type="llama", dtype="q8_0", **config):
    folder.mkdir(exist_ok=True)
    return Weights(model_type, **config).save(folder, dtype)


def run(program, *arguments):
    done = subprocess.run([llama_cpp.program(program), *arguments], capture_output=True, errors="replace", check=False)
    assert done.returncode == 0, done.stderr


def rewritten(file, target, metadata=None, tensors=None):
    """Writes a copy with other keys and tensors. ``None`` removes one. A tensor is a float32 array, or its bytes and its type's name."""
    header = read_header([local_part(file)])
    values = header.metadata | (metadata or {})
    arrays = {
        name: (one.rows(0, one.shape[0]).reshape(*one.shape[:-1], -1), one.type) for name, one in header.tensors.items()
    }
    arrays |= {name: arrays[name][0].view("<f4").ravel() for name, one in header.tensors.items() if not one.shape[1:]}
    writer = gguf.GGUFWriter(target, values.pop("general.architecture"))
    for key, value in values.items():
        if value is not None:
            kind = gguf.GGUFValueType.UINT32 if type(value) is int else gguf.GGUFValueType.get_type(value)
            writer.add_key_value(key, value, kind)
    for name, tensor in (arrays | (tensors or {})).items():
        if isinstance(tensor, np.ndarray):
            writer.add_tensor(name, tensor.astype(np.float32))
        elif tensor is not None:
            writer.add_tensor(name, tensor[0], raw_dtype=gguf.GGMLQuantizationType[tensor[1]])
    writer.write_header_to_file()
    writer.write_kv_data_to_file()
    writer.write_tensors_to_file()
    writer.close()
    return target


def split(file, folder, stem):
    """Returns the parts that llama.cpp makes of a file."""
    folder.mkdir(exist_ok=True)
    run("llama-gguf-split", "--split-max-tensors", "8", file, folder / stem)
    return sorted(folder.glob(f"{stem}-*.gguf"))


def add_blob(folder, data):
    """Stores bytes among the blobs of Ollama. Returns their digest, as manifests have it."""
    digest = hashlib.sha256(data).hexdigest()
    (folder / "blobs").mkdir(parents=True, exist_ok=True)
    (folder / "blobs" / f"sha256-{digest}").write_bytes(data)
    return f"sha256:{digest}"


def add_to_ollama(folder, name, file, *other_layers, layout="manifests", template=None):
    """Stores a file as Ollama does. ``name``: HOST/NAMESPACE/MODEL/TAG. Returns the manifest."""
    layers = dict.fromkeys(("model", *other_layers), add_blob(folder, file.read_bytes()))
    if template is not None:
        layers["template"] = add_blob(folder, template.encode())
    entries = [{"mediaType": f"application/vnd.ollama.image.{kind}", "digest": one} for kind, one in layers.items()]
    (manifest := folder / layout / name).parent.mkdir(parents=True, exist_ok=True)
    manifest.write_text(json.dumps({"layers": entries}))
    return manifest
