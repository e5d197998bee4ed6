"""The real llama.cpp and Ollama. Without one, its tests are skipped."""

import json
import os
import shutil
import socket
import subprocess
import urllib.request
from contextlib import contextmanager
from urllib.error import HTTPError

import gguf
import numpy as np
import pytest

from tests.waiting import until

_DIRECT = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def program(name):
    if (path := shutil.which(name)) is None:
        pytest.skip(f"{name} is not on the PATH")
    return path


def tokens(file, text):
    """Returns the tokens of a prompt. The file needs only a vocabulary."""
    command = [program("llama-tokenize"), "-m", file, "--stdin", "--ids", "--no-escape"]
    done = subprocess.run(command, input=text.encode(), capture_output=True, check=False)
    assert done.returncode == 0, done.stderr.decode(errors="replace")
    return json.loads(done.stdout)


def tokens_and_logits(file, prompt, *options):
    """Returns the tokens of a prompt, and the logits [tokens, vocab] after each."""
    output = file.with_name("results.gguf")
    command = [program("llama-results"), "-m", file, "-p", prompt, "-o", output, "-t", "1", "-c", "256", *options]
    done = subprocess.run(command, capture_output=True, text=True, errors="replace", check=False)
    assert done.returncode == 0, done.stderr
    results = {tensor.name: np.array(tensor.data) for tensor in gguf.GGUFReader(output).tensors}
    return results["tokens"], results["logits"].reshape(len(results["tokens"]), -1)


class Server:
    def __init__(self):
        with socket.create_server(("127.0.0.1", 0)) as free:
            self.port = free.getsockname()[1]

    def ask(self, path, **body):
        data = json.dumps(body).encode() if body else None
        with _DIRECT.open(f"http://127.0.0.1:{self.port}{path}", data) as response:
            return json.load(response)

    @contextmanager
    def running(self, command, log, health, environment=None):
        with log.open("w") as output, subprocess.Popen(command, stdout=output, stderr=output, env=environment) as child:

            def ready():
                assert child.poll() is None, log.read_text(errors="replace")
                try:
                    return self.ask(health)
                except HTTPError as error:  # It is loading.
                    error.close()
                except OSError:
                    pass
                return False

            try:
                until(ready)
                yield self
            finally:
                child.terminate()


class LlamaServer(Server):
    def prompt(self, messages):
        return self.tokens(self.ask("/apply-template", messages=messages)["prompt"])

    def tokens(self, text):
        return self.ask("/tokenize", content=text, add_special=True)["tokens"]


def llama_server(file, *more):
    server = LlamaServer()
    options = ["--host", "127.0.0.1", "--port", str(server.port), "-t", "1", "-c", "256", "-np", "1", "--offline"]
    return server.running([program("llama-server"), "-m", file, *options, *more], file.with_suffix(".log"), "/health")


class Ollama(Server):
    def __init__(self, home):
        super().__init__()
        own = {"HOME": str(home), "OLLAMA_HOST": f"127.0.0.1:{self.port}", "OLLAMA_NO_CLOUD": "1"}
        self.environment = {"PATH": os.environ["PATH"], **own}

    def create(self, name, modelfile):
        command = [program("ollama"), "create", name, "-f", modelfile]
        done = subprocess.run(command, env=self.environment, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stderr

    def chat(self, name, messages, **body):
        options = {"temperature": 0, "num_thread": 1, "num_ctx": 256, "num_predict": 32}
        return self.ask("/api/chat", model=name, messages=messages, stream=False, options=options, **body)


def ollama(home):
    server = Ollama(home)
    return server.running([program("ollama"), "serve"], home / "ollama.log", "/api/version", server.environment)
