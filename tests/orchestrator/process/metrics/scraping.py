"""Scrapes by hand, and the real Prometheus. Without it, its tests are skipped."""

import shutil
import socket
import subprocess
import urllib.error
import urllib.request

import pytest
from prometheus_client.parser import text_string_to_metric_families

from tests.sources import ROOT

EXAMPLES = ROOT / "examples" / "monitoring"
_DIRECT = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def program(name):
    if (path := shutil.which(name)) is None:
        pytest.skip(f"{name} is not on the PATH")
    return path


def promtool(*arguments, text=None):
    done = subprocess.run([program("promtool"), *arguments], input=text, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def free_address():
    with socket.create_server(("127.0.0.1", 0)) as free:
        return f"127.0.0.1:{free.getsockname()[1]}"


def get(address, path="/metrics", data=None, **headers):
    try:
        with _DIRECT.open(urllib.request.Request(f"http://{address}{path}", data, headers)) as response:
            return response.read().decode()
    except urllib.error.HTTPError as refusal:
        refusal.close()  # It is an open response too.
        raise


def values(families):
    """The samples by name, or by name and the values of their labels in alphabetical order of the labels."""
    samples = (sample for family in families for sample in family.samples)
    return {(s.name, *(s.labels[k] for k in sorted(s.labels))) if s.labels else s.name: s.value for s in samples}


def scrape(address):
    return values(text_string_to_metric_families(get(address)))
