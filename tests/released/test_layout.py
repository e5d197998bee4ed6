"""``docs/reference/store-layout.md`` has a row for every key of the released stores, and for every persistent prefix."""

import re
import tarfile

from dcnr.runtime.store.replication.layout import LASTING, TRIMMED
from tests.released import FOLDER
from tests.sources import ROOT

PAGE = (ROOT / "docs" / "reference" / "store-layout.md").read_text()
KEYS = [key for cell in re.findall(r"^\| (`.*?`) \|", PAGE, re.MULTILINE) for key in re.findall(r"`(.+?)`", cell)]
PLACEHOLDERS = {"<n>": r"\d{20}", "<sha256>": "[0-9a-f]{64}"}


def is_documented(key: str) -> bool:
    patterns = (re.sub(r"<\w+>", lambda name: PLACEHOLDERS.get(name[0], r"[\w-]+"), re.escape(row)) for row in KEYS)
    return any(re.fullmatch(pattern, key) for pattern in patterns)


def test_every_key_of_the_released_stores_is_documented() -> None:
    keys = set()
    for file in FOLDER.glob("store-*.tar.gz"):
        with tarfile.open(file) as archive:
            keys |= {member.name.removeprefix("./") for member in archive if member.isfile()}
    assert "store.json" in keys
    assert sorted(key for key in keys if not is_documented(key)) == []
    assert not is_documented("releases/log/1")


def test_every_persistent_prefix_is_documented() -> None:
    assert [prefix for prefix in (*LASTING, *TRIMMED) if not any(key.startswith(prefix) for key in KEYS)] == []
