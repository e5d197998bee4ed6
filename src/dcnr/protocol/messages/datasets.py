"""Client requests about who may read datasets. The data service has their manifests and rows."""

from __future__ import annotations

from dataclasses import dataclass

from dcnr.ids import DatasetId
from dcnr.protocol.messages.base import Message


@dataclass(frozen=True, slots=True, kw_only=True)
class PublishDataset(Message):
    """Lets every admitted machine read a dataset, until it is deleted. The reply is :class:`Audiences`."""

    dataset: DatasetId


@dataclass(frozen=True, slots=True, kw_only=True)
class GetAudiences(Message):
    datasets: tuple[DatasetId, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class DatasetAudience(Message):
    dataset: DatasetId
    audience: str
    """A value of :class:`~dcnr.community.trust.readers.Audience`."""
    withdrawn: bool = False
    """Whether the dataset holds a withdrawn text, so that no machine gets it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Audiences(Message):
    datasets: tuple[DatasetAudience, ...] = ()
    """In the order of the request; empty without a community."""
