"""A mapping whose objects are read when they are used, so that the frozen weights of a large model need not be in memory at once."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping


class OnDemand[Key](Mapping[Key, bytes]):
    """Maps each of ``keys`` to ``read(key)``, which is called at every access."""

    def __init__(self, keys: Iterable[Key], read: Callable[[Key], bytes]) -> None:
        self._keys, self._read = dict.fromkeys(keys), read

    def __getitem__(self, key: Key) -> bytes:
        if key not in self._keys:
            raise KeyError(key)
        return self._read(key)

    def __contains__(self, key: object) -> bool:
        return key in self._keys

    def __iter__(self) -> Iterator[Key]:
        return iter(self._keys)

    def __len__(self) -> int:
        return len(self._keys)
