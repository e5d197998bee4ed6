"""``dcnr.Client``: the blocking wrapper of :class:`~dcnr.client.connect.AsyncClient`, with the same arguments and docstrings.

It runs an event loop in a separate thread, so it also works in notebooks.
"""

from __future__ import annotations

import inspect
from collections.abc import AsyncIterator, Callable, Coroutine, Generator, Mapping
from functools import update_wrapper
from typing import TYPE_CHECKING, Any, Concatenate, Self

from dcnr.base.platform.loop_thread import LoopThread
from dcnr.client.connect import AsyncClient
from dcnr.client.losses import Losses
from dcnr.client.ports import Toolkit
from dcnr.client.progress import session_bar
from dcnr.client.run import AsyncRun
from dcnr.client.weights import AsyncWeights
from dcnr.ids import SessionId, VNodeId
from dcnr.model.graph import Definition
from dcnr.protocol.messages import RowsRef
from dcnr.protocol.session.events import SessionEvent

if TYPE_CHECKING:
    from dcnr.client.weights import Array


class Blocking[A]:
    """Base class of the blocking wrappers, whose methods run those of an asynchronous object on a :class:`LoopThread`."""

    _wrapped: A
    _loop: LoopThread

    def __init_subclass__(cls) -> None:
        for name, method in vars(cls).items():
            if hasattr(method, "__wrapped__"):  # Errors and help name this class, not the wrapped one.
                method.__qualname__ = f"{cls.__qualname__}.{name}"


def waits[A, **P, T](
    method: Callable[Concatenate[A, P], Coroutine[Any, Any, T]],
) -> Callable[Concatenate[Blocking[A], P], T]:
    """Wraps a coroutine method as a blocking method."""

    def call(self: Blocking[A], /, *args: P.args, **kwargs: P.kwargs) -> T:
        return self._loop.run(method(self._wrapped, *args, **kwargs))

    return _like(method, call)


def iterates[A, **P, T](
    method: Callable[Concatenate[A, P], AsyncIterator[T]],
) -> Callable[Concatenate[Blocking[A], P], Generator[T]]:
    """Wraps an asynchronous generator method as a blocking generator."""

    def call(self: Blocking[A], /, *args: P.args, **kwargs: P.kwargs) -> Generator[T]:
        return self._loop.iterate(method(self._wrapped, *args, **kwargs))

    return _like(method, call)


def runs[A, **P](
    method: Callable[Concatenate[A, P], Coroutine[Any, Any, AsyncRun]],
) -> Callable[Concatenate[Blocking[A], P], Run]:
    """Wraps a coroutine method that returns an :class:`AsyncRun` as a blocking method that returns a :class:`Run`."""

    def call(self: Blocking[A], /, *args: P.args, **kwargs: P.kwargs) -> Run:
        return Run(self._loop.run(method(self._wrapped, *args, **kwargs)), self._loop)

    return _like(method, call)


def _like[**P, T](method: Callable[..., object], call: Callable[P, T]) -> Callable[P, T]:
    """Gives ``call`` the name, the docstring and the signature of ``method`` with a blocking result type, for ``help``."""
    update_wrapper(call, method)
    signature = inspect.signature(method)
    shown = signature.replace(return_annotation=str(signature.return_annotation).replace("Async", ""))
    call.__signature__ = shown  # type: ignore[attr-defined]
    return call


class Run(Blocking[AsyncRun]):
    """One training session. Iterate it for its events; see :class:`~dcnr.client.run.AsyncRun`."""

    def __init__(self, run: AsyncRun, loop: LoopThread) -> None:
        self._wrapped = run
        self._loop = loop

    @property
    def id(self) -> SessionId:
        return self._wrapped.id

    @property
    def losses(self) -> Losses:
        """The session's training loss by step, for the steps whose events this client has received."""
        return self._wrapped.losses

    def __repr__(self) -> str:
        return repr(self._wrapped).replace("Async", "", 1)

    def __iter__(self) -> Generator[SessionEvent]:
        return self.events()

    def wait(self, progress: bool = True) -> SessionEvent:
        """Wait until the session ends, with a progress bar, and return its last event. See :meth:`AsyncRun.wait`."""
        done = self.losses.complete_to
        # Show the bar from this thread, because a notebook assigns output to the cell that a thread runs.
        info = self.info()
        with session_bar(info.steps, done, progress, info.step) as show:
            for event in self.events(done):
                show(event)
        return event

    info = waits(AsyncRun.info)
    events = iterates(AsyncRun.events)
    history = waits(AsyncRun.history)
    validate = waits(AsyncRun.validate)
    generate = iterates(AsyncRun.generate)
    state_dict = waits(AsyncRun.state_dict)

    files = waits(AsyncRun.files)
    manifest = waits(AsyncRun.manifest)
    initial = waits(AsyncRun.initial)
    state_object = waits(AsyncRun.state_object)

    stop = waits(AsyncRun.stop)
    suspend = waits(AsyncRun.suspend)
    resume = waits(AsyncRun.resume)
    delete = waits(AsyncRun.delete)
    record_verification = waits(AsyncRun.record_verification)
    collect_garbage = waits(AsyncRun.collect_garbage)


class Weights(Blocking[AsyncWeights]):
    """The weights of a model, VNode by VNode: see :class:`~dcnr.client.weights.AsyncWeights`."""

    def __init__(self, weights: AsyncWeights, loop: LoopThread) -> None:
        self._wrapped = weights
        self._loop = loop
        self.name: str = weights.name
        self.step: int = weights.step
        self.definition: Definition = weights.definition
        self.vnodes: tuple[VNodeId, ...] = weights.vnodes
        self.tokenizer: bytes = weights.tokenizer
        self.chat_template: str = weights.chat_template
        self.generation: Mapping[str, Any] = weights.generation
        self.licence: str = weights.licence
        self.origin: Mapping[str, str | int] = weights.origin
        self.lora = weights.lora
        self.base = weights.base

    def __repr__(self) -> str:
        return repr(self._wrapped)

    def __iter__(self) -> Generator[dict[str, Array]]:
        return self._loop.iterate(aiter(self._wrapped))

    read = waits(AsyncWeights.read)
    read_stored = waits(AsyncWeights.read_stored)
    provenance = waits(AsyncWeights.provenance)
    read_adapter = waits(AsyncWeights.read_adapter)


class Client(Blocking[AsyncClient]):
    """A client of one network. Use as a context manager, or call :meth:`close`. Functions that it is given are called on other threads."""

    def __init__(self, address: str, toolkit: Toolkit) -> None:
        self._loop = LoopThread()

        async def open_client() -> AsyncClient:
            return AsyncClient(address, toolkit)

        self._wrapped = self._loop.run(open_client())

    def __repr__(self) -> str:
        return f"<{type(self).__name__} of the network at {self.address}>"

    @property
    def address(self) -> str:
        return self._wrapped.address

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        self._loop.run(self._wrapped.close())
        self._loop.stop()

    train = runs(AsyncClient.train)
    session = runs(AsyncClient.session)
    sessions = waits(AsyncClient.sessions)
    newest_commit = waits(AsyncClient.newest_commit)
    trained = waits(AsyncClient.trained)
    forward = waits(AsyncClient.forward)
    evaluate = waits(AsyncClient.evaluate)
    generate = iterates(AsyncClient.generate)

    create_network = waits(AsyncClient.create_network)
    network = waits(AsyncClient.network)
    networks = waits(AsyncClient.networks)

    releases = waits(AsyncClient.releases)
    release = waits(AsyncClient.release)
    named_release = waits(AsyncClient.named_release)
    check_release = waits(AsyncClient.check_release)
    add_release = waits(AsyncClient.add_release)
    promote = waits(AsyncClient.promote)
    roll_back = waits(AsyncClient.roll_back)
    delete_release = waits(AsyncClient.delete_release)

    def weights(self, name: str) -> Weights:
        """The weights of a release, a session or a model. See :meth:`AsyncClient.weights`."""
        return Weights(self._loop.run(self._wrapped.weights(name)), self._loop)

    add_data = waits(AsyncClient.add_data)
    chat_examples = iterates(AsyncClient.chat_examples)
    dataset = waits(AsyncClient.dataset)
    datasets = waits(AsyncClient.datasets)
    audiences = waits(AsyncClient.audiences)
    publish_data = waits(AsyncClient.publish_data)
    delete_data = waits(AsyncClient.delete_data)

    def columns(self, ref: RowsRef) -> dict[str, Any]:
        """Read examples of a dataset with an access token from :meth:`Run.files`. Returns an array [examples, ...] per column."""
        return self._loop.run(self._wrapped.data.columns(ref))

    status = waits(AsyncClient.status)
    plan_cleanup = waits(AsyncClient.plan_cleanup)
    clean_up = waits(AsyncClient.clean_up)
    memory_fit = waits(AsyncClient.memory_fit)
    set_aside = waits(AsyncClient.set_aside)
    accept_set_aside = waits(AsyncClient.accept_set_aside)
    upload_release_files = waits(AsyncClient.upload_release_files)
    mirrored = waits(AsyncClient.mirrored)
    recall = waits(AsyncClient.recall)
    events = iterates(AsyncClient.events)
    nodes = waits(AsyncClient.nodes)
    drain = waits(AsyncClient.drain)
    block = waits(AsyncClient.block)

    paused_corrections = waits(AsyncClient.paused_corrections)
    add_document = waits(AsyncClient.add_document)
    documents = waits(AsyncClient.documents)
    document_list = waits(AsyncClient.document_list)
    keep_addressing = waits(AsyncClient.keep_addressing)
    restore_document = waits(AsyncClient.restore_document)
    retire_document = waits(AsyncClient.retire_document)
    document_history = waits(AsyncClient.document_history)
    set_document_date = waits(AsyncClient.set_document_date)
    encoder_pieces = waits(AsyncClient.encoder_pieces)
    check_encoder = waits(AsyncClient.check_encoder)
    set_encoder = waits(AsyncClient.set_encoder)
    erasable_people = waits(AsyncClient.erasable_people)
    plan_erasure = waits(AsyncClient.plan_erasure)
    erase_person = waits(AsyncClient.erase_person)
    add_person = waits(AsyncClient.add_person)
    people = waits(AsyncClient.people)
    remove_person = waits(AsyncClient.remove_person)
    confirm_person = waits(AsyncClient.confirm_person)
    set_organizer = waits(AsyncClient.set_organizer)
    create_join_link = waits(AsyncClient.create_join_link)
    join_links = waits(AsyncClient.join_links)
    server_urls = waits(AsyncClient.server_urls)
    announce_server = waits(AsyncClient.announce_server)
    revoke_join_link = waits(AsyncClient.revoke_join_link)
    lend_machine = waits(AsyncClient.lend_machine)
    decide_machine = waits(AsyncClient.decide_machine)
    propose_machine = waits(AsyncClient.propose_machine)
    machines = waits(AsyncClient.machines)
    machine_owners = waits(AsyncClient.machine_owners)
    tie_invite = waits(AsyncClient.tie_invite)
    submission = waits(AsyncClient.submission)
    submissions = iterates(AsyncClient.submissions)
    moderate = waits(AsyncClient.moderate)
    check_vote = waits(AsyncClient.check_vote)
    open_vote = waits(AsyncClient.open_vote)
    training_request = waits(AsyncClient.training_request)
    approved_size = waits(AsyncClient.approved_size)
    cancel_training = waits(AsyncClient.cancel_training)
    close_vote = waits(AsyncClient.close_vote)
    tally = waits(AsyncClient.tally)
    provenance = waits(AsyncClient.provenance)
    add_passages = waits(AsyncClient.add_passages)
    approved_examples = iterates(AsyncClient.approved_examples)

    invite = waits(AsyncClient.invite)
    invite_copy = waits(AsyncClient.invite_copy)
    invites = waits(AsyncClient.invites)
    revoke_invite = waits(AsyncClient.revoke_invite)
    charters = waits(AsyncClient.charters)
    publish_charter = waits(AsyncClient.publish_charter)
    certify = waits(AsyncClient.certify)
    certificates = waits(AsyncClient.certificates)
    credit = waits(AsyncClient.credit)
    evidence = waits(AsyncClient.evidence)
    write_evidence = waits(AsyncClient.write_evidence)
