"""Prepares chat datasets from lists of messages, and reads their examples back from the shards."""

import numpy as np

from dcnr.compute.datasets.chat.prepare import prepare_chats
from dcnr.compute.datasets.chat.records import Conversation
from dcnr.model.recipe.chat import Example
from dcnr.model.recipe.dataset import Manifest, shard_key
from dcnr.protocol.session.release import Release


def talk(*texts):
    """Messages of the user and the assistant in turn."""
    return [{"role": ("user", "assistant")[number % 2], "content": text} for number, text in enumerate(texts)]


def release_with(template, generation):
    return Release(name="base", network="", network_name="", weights={}, chat_template=template, generation=generation)


def prepared(conversations, **options):
    numbered = (Conversation(tuple(one), f"a.jsonl, line {line}") for line, one in enumerate(conversations, 1))
    return prepare_chats(numbered, **{"name": "chats", "context": 256, "split": 0.0, **options})


def examples_of(dataset, split="train"):
    manifest = Manifest.from_bytes(dataset.manifest)
    contents = (b"".join(dataset.objects[shard_key(s.sha256)] for s in one) for one in manifest.split(split).shards)
    columns = (np.frombuffer(data, "<i8").reshape(-1, manifest.chat_length).tolist() for data in contents)
    return list(map(Example.from_row, *columns))
