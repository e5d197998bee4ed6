"""``dcnr.AsyncClient``: the asynchronous client of a network. :mod:`dcnr.client.blocking` wraps it for blocking use."""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

from dcnr.base.installation import has_torch
from dcnr.base.keywords import method_of
from dcnr.client import community_data, numbering
from dcnr.client.chat_examples import examples_in
from dcnr.client.evaluation.results import EvalOptions, EvalResult
from dcnr.client.fitting import DataFitter, as_names, is_files, prepare, upload
from dcnr.client.people import PeopleRequests
from dcnr.client.ports import DataSource, ModelLike, Progress, ReadOptions, Understood
from dcnr.client.requests import PREFIX_LEAST, named
from dcnr.client.run import AsyncRun
from dcnr.client.train_options import TrainOptions
from dcnr.errors import InvalidData, InvalidNetwork, NoCapacity, UnknownName, UsageError
from dcnr.ids import DatasetId, NetworkId
from dcnr.model.analysis import analyse
from dcnr.model.graph import Definition, canonical_json, json_bytes
from dcnr.model.lora import check_base, check_continued, implied_lora
from dcnr.model.recipe.chat import Example
from dcnr.model.recipe.columns import Choice, Wanted
from dcnr.model.recipe.dataset import Manifest
from dcnr.model.recipe.recipe import DELAY_FROM_SCRATCH, Recipe
from dcnr.model.rewrite import rewritten
from dcnr.model.tensor_types import check_frozen
from dcnr.protocol.messages import (
    CancelTraining,
    CreateNetwork,
    CreateSession,
    GetTraining,
    NetworkCreated,
    SessionCreated,
)
from dcnr.protocol.session.checkpoint import checkpoint_named
from dcnr.protocol.session.record import check_name

if TYPE_CHECKING:
    from dcnr.client.forward import Outputs

TOKENIZER = "bpe:4096"
"""The default tokenizer for new text: byte-level BPE with 4,096 tokens."""
_PNODE_PATIENCE_S = 60.0
"""Time for which a client that creates a session waits for the first PNode, whose speed measurement takes up to a
minute."""


class AsyncClient(PeopleRequests):
    """The asyncio client of a DCNR network, for models, datasets and training. :class:`Requests` has its address and other methods."""

    async def session(self, name: str) -> AsyncRun:
        """Find a session by name, id or unique prefix of an id, and return a handle for following it. Raises :class:`UnknownName`."""
        info = await self.find(name)
        run = AsyncRun(self, info.session)
        run.heard(info)
        return run

    # --- creating ------------------------------------------------------------------------------------------

    async def create_network(self, model: ModelLike, precision: str = "") -> NetworkId:
        """Register a model if it does not exist, and return its id. Raises :class:`InvalidNetwork`.

        ``precision`` replaces the model's own, which makes it another model. It changes neither ``param_precision`` nor single nodes.
        """
        return (await self._register_model(model, precision))[0]

    async def _register_model(self, model: ModelLike, precision: str) -> tuple[NetworkId, Definition]:
        """Registers a model. Returns its id and its analyzed definition, which still knows which columns its file or code names."""
        definition: Definition
        match model:
            case Definition():
                definition = model
            case str() | Path():
                parsed = await asyncio.to_thread(self._read_file, Path(model))
                if parsed is None:
                    network, parsed = await self.network(str(model))
                    if not precision:
                        return network, parsed
                definition = parsed
            case _:
                definition = model.definition()
        if precision:
            definition = analyse(replace(definition, precision=precision)).definition
        try:
            reply = await self.expect(CreateNetwork(definition=canonical_json(definition)), NetworkCreated)
        except InvalidNetwork as error:
            if error.reason_code != "unknown_type":
                raise
            # This process knows all types, or it could not have read the model.
            advice = "If the package of a type was installed while the network was running, restart the network"
            raise InvalidNetwork([*error.problems, advice]) from error
        return reply.network, definition

    def _read_file(self, path: Path) -> Definition | None:
        """Loads a model file. Returns ``None`` if there is no such file and the path may be the name of a model."""
        return self._toolkit.load_definition(path) if is_model_file(path) else None

    async def add_data(
        self,
        source: DataSource,
        *,
        name: str = "",
        tokenizer: str = TOKENIZER,
        split: float | None = None,
        invalid_utf8: str = "refuse",
        dtypes: Mapping[str, str] | None = None,
        classes: str | Sequence[str] = (),
        missing: str = "refuse",
        only: str | Sequence[str] = (),
        without: str | Sequence[str] = (),
        columns: Wanted | None = None,
        text_field: str = "",
        lossy: bool = False,
        skip_unreadable: bool = False,
        dask: str = "",
        copy: bool = False,
        like: str = "",
        context: int = 0,
        public: bool = False,
        on_progress: Progress | None = None,
        on_understood: Callable[[Understood], None] | None = None,
    ) -> DatasetId:
        """Prepare and upload a dataset. Returns its id.

        ``source``: text files, or npz, npy, csv and parquet files (paths, folders, globs), or a dict of arrays of shape
        [rows, ...]. ``split`` is the share held out for validation; ``None`` = 0.05 for files and 0 for arrays.
        ``invalid_utf8``: ``refuse`` invalid UTF-8, or ``replace`` it by U+FFFD. ``dtypes`` maps columns of files to
        float32, float64 or int64. ``classes``: columns of labels, which are numbered in sorted order. ``missing``: ``refuse``
        missing values (NaN, empty cells), ``drop`` their rows, or put ``zero`` in their place. ``only`` and ``without`` select
        columns. ``columns`` makes new ones of others, as in ``{"x": "a..d"}`` (``a``, ``d`` and all between them) or
        ``{"x": ["a", "b"]}``. ``text_field``: the field of JSON Lines and parquet files with the text, by default ``text``.
        ``lossy``: accept a tokenizer file that does not reproduce the text exactly.
        ``skip_unreadable``: leave out text files that are no text, or damaged; without it, they are refused.
        ``dask``: the address of a Dask scheduler whose workers encode text; the dataset is the same. ``copy``: copy the rows of
        tables on other servers, which otherwise stay there if the orchestrator can read them. ``like``: a session or release whose tokenizer
        and class numbers are used, so that ``train(init_from=...)`` can go on with its weights. New labels come after the known ones.

        Chat examples (files, or a list of dicts) need ``like``, whose chat template they go through. ``columns`` names their parts, as in
        ``{"prompt": "Frage"}``. Examples of more than ``context`` tokens are left out; 0 = the length that the model declares.

        ``public``: see :meth:`publish_data`.

        ``on_progress`` is called with what is being done, the bytes that are done, and all bytes (0 = not known).
        ``on_understood`` is called before the upload with what was found in the data.
        """
        reading = ReadOptions(
            tokenizer=tokenizer,
            name=name,
            split=split,
            invalid_utf8=invalid_utf8,
            dtypes=dtypes or {},
            classes=as_names(classes),
            missing=missing,
            only=as_names(only),
            without=as_names(without),
            columns=columns or {},
            text_field=text_field,
            lossy=lossy,
            skip_unreadable=skip_unreadable,
            dask=dask,
            copy=copy,
            context=context,
        )
        if like:
            if tokenizer != TOKENIZER:
                raise UsageError(f"tokenizer must be left out: that of session {like!r} is used", argument="tokenizer")
            reading = await numbering.like(self, like, reading)
        prepared = await prepare(self._toolkit, source, reading, on_progress)
        if context and Manifest.from_bytes(prepared.manifest).chat is None:
            raise UsageError(
                "context only applies to chat examples: for text, give it when you train", argument="context"
            )
        if on_understood is not None:
            on_understood(prepared.understood)
        dataset = await upload(await self._orchestrators.answering_data(), prepared, on_progress)
        return await self.publish_data(dataset) if public else dataset

    async def chat_examples(
        self,
        data: DataSource,
        like: str,
        *,
        columns: Wanted | None = None,
        context: int = 0,
        on_progress: Progress | None = None,
        on_understood: Callable[[Understood], None] | None = None,
    ) -> AsyncGenerator[Example]:
        """Yield the tokens and the loss mask of chat examples, as the session or release ``like`` reads them. Nothing is uploaded.

        ``data``: files or a list of dicts, of which all examples are read (see :meth:`add_data`), or a stored chat dataset, of which the
        validation split is. Raises :class:`InvalidData` for other data, and for a dataset with another tokenizer or chat template.
        """
        objects = None
        if isinstance(data, str) and not is_files(data):
            manifest = Manifest.from_bytes((await self.dataset(data))[1])
        else:
            reading = await numbering.like(self, like, ReadOptions(split=0.0, columns=columns or {}, context=context))
            prepared = await prepare(self._toolkit, data, reading, on_progress)
            if on_understood is not None:
                on_understood(prepared.understood)
            manifest, objects = Manifest.from_bytes(prepared.manifest), prepared.objects
        if manifest.chat is None:
            raise InvalidData(f"{manifest.name!r} has no chat examples: expected messages, or prompts and completions")
        if objects is None:
            learned = await numbering.learned(self, like)
            numbering.checked(learned, learned.definition, Choice(columns=(), remarks=()), manifest)
        for split in ("validation",) if objects is None else ("train", "validation"):
            async for example in examples_in(self, manifest, split, objects):
                yield example

    @method_of(TrainOptions)
    async def train(self, options: TrainOptions) -> AsyncRun:
        """Create a session, which starts at once, and its model and dataset if they do not exist.

        Raises :class:`UsageError` for an invalid recipe, :class:`InvalidNetwork`, :class:`InvalidData`.
        """
        from dcnr.client.base_precision import with_base_precision  # It loads the placement.

        model, data, name, notify = options.model, options.data, options.name, options.told
        precision, init_from = options.precision, options.init_from
        check_name(name)
        if options.steps is not None or options.epochs is not None:  # Otherwise the release may be an adapter.
            options.recipe()
        model_name = ""
        try:
            network, definition = await self._register_model(model, precision)
        except UnknownName:
            release = await self.named_release(str(model))
            if release is None:
                if any(session.name == model for session in await self.sessions()):
                    raise UnknownName(
                        f"{model!r} is a session, expected a model or release: run `dcnr model promote {model} --name NAME`, and train NAME"
                    ) from None
                raise
            written = (await self.network(release.release.network))[1]
            if precision:  # Only of activations: the weights are there.
                written = replace(written, param_precision=written.param_precision or written.precision)
            network, definition = await self._register_model(written, precision)
            init_from, model_name = init_from or release.id, release.model_name
        if init_from and (source := await self.named_release(init_from)) is not None:
            options = replace(options, lora=implied_lora(options.lora, source.release.rewrites))
            check_continued(options.lora, source.release.rewrites, source.release.name)
        check_frozen(definition, options.lora)  # These checks come before data are prepared.
        if rewrites := options.recipe().rewrites:
            check_base(options.lora, init_from, definition.name)
            rewritten(analyse(definition), rewrites)
        named = await self.named_release(name) if name else None
        if named is not None and named.release.name == name:  # Before data are uploaded.
            raise UsageError(f"name: {name!r} is the name of a release, choose another one", argument="name")
        learned = await numbering.learned(self, checkpoint_named(init_from)[0]) if init_from else None
        fitter = DataFitter(client=self, written=definition, options=options, learned=learned)
        is_community = isinstance(data, str) and await community_data.means_community(self, data)
        if is_community and options.public:
            raise UsageError("public: what members have submitted cannot be public", argument="public")
        if is_community:
            setting = await community_data.served_setting(self, self._toolkit, [learned] if learned else [])
            approved = await community_data.snapshot(self, notify, options.on_progress, setting)
            has_passages = approved.added or approved.pointer_prompts
            if has_passages and not options.context and learned and learned.tokenizer:
                context = await approved.context(self, self._toolkit, learned, notify)
                fitter = replace(fitter, options=replace(options, context=context))
            dataset, choice = await fitter.added(self._toolkit, approved.splits, (await self.network(network))[1])
            await approved.record(self, dataset)
        elif not isinstance(data, str) or is_files(data):
            dataset, choice = await fitter.added(self._toolkit, data, (await self.network(network))[1])
        else:
            dataset, choice = await fitter.stored(data)
        manifest = Manifest.from_bytes((await self.dataset(dataset))[1])
        recipe = fitter.recipe(choice, manifest)
        if options.public:
            await self.publish_data(dataset)
        if is_community:
            options = community_data.with_learning_rate(options, recipe)
        if recipe.suffers_from_delay and not init_from:
            notify(DELAY_FROM_SCRATCH)
        if options.steps is None:
            rows = fitter.size(manifest).train
            epochs = options.epochs or recipe.steps * recipe.batch_size // max(rows, 1)
            notify(f"{epochs} epoch{'s' if epochs != 1 else ''} of {rows:,} rows: {recipe.steps:,} steps")

        async def create() -> AsyncRun:
            if recipe.lora is None:
                return await self.create_session(network, dataset, recipe, init_from, name, options.nonce)
            nodes = await self.nodes()  # In each attempt, because PNodes may have come.
            lora, why = await asyncio.to_thread(with_base_precision, recipe, analyse(definition), nodes)
            chosen = replace(fitter, options=replace(options, lora=lora)).recipe(choice, manifest)
            run = await self.create_session(network, dataset, chosen, init_from, name, options.nonce)
            notify(
                f"LoRA: {lora}; learning rate {chosen.optimizer.lr:g}, "
                f"{chosen.batch_size} examples per step in {chosen.microbatches} microbatches"
            )
            if why:
                notify(f"base precision: {why}")
            return run

        run = await self._create_awaiting_pnodes(create, notify)
        run.network_name, run.model_name, run.standing = definition.name, model_name, f"{recipe.steps} steps"
        for remark in choice.remarks:
            notify(remark)
        return run

    async def _create_awaiting_pnodes(
        self, create: Callable[[], Awaitable[AsyncRun]], notify: Callable[[str], None]
    ) -> AsyncRun:
        """Create a session. If no PNode is connected yet, wait for one."""
        clock = asyncio.get_running_loop().time
        begun, remark = clock(), f"waiting for a PNode, for up to {_PNODE_PATIENCE_S:g} s: none is connected"
        connected = False
        while True:
            try:
                return await create()
            except NoCapacity:
                if connected or clock() - begun >= _PNODE_PATIENCE_S:
                    raise
            connected = (await self.status()).nodes > 0  # One may have come since the refusal.
            if not connected:
                if remark:
                    notify(remark)
                remark = ""
                await asyncio.sleep(self.limits.redial_most_s)

    async def create_session(
        self,
        network: NetworkId,
        dataset: DatasetId,
        recipe: Recipe,
        init_from: str = "",
        name: str = "",
        nonce: str = "",
    ) -> AsyncRun:
        """Create a session of a registered model, a stored dataset and a recipe. ``init_from``, ``nonce``: see :meth:`train`."""
        if not recipe.int8_base and not has_torch():
            from dcnr.client.base_precision import check_own_pnodes

            check_own_pnodes(await self.nodes())
        request = CreateSession(
            network=network,
            dataset=dataset,
            recipe=json_bytes(recipe.to_json()),
            nonce=nonce or secrets.token_hex(16),
            init_from=init_from,
            name=name,
        )
        return AsyncRun(self, (await self.expect(request, SessionCreated)).session)

    async def training_request(self) -> dict[str, Any] | None:
        """The newest training that an organizer has requested, as ``dcnr vote training --json`` prints it; ``None`` = none has."""
        request: dict[str, Any] | None = (await self.document(GetTraining()))["training"]
        return request

    async def approved_size(self) -> tuple[int, float]:
        """Estimates the dataset of ``data="community"``: the number of its examples, and their mean length in characters."""
        reply = await self.document(GetTraining(overview=True, measure=True))
        return reply["examples"]["approved"] + reply["gate_examples"], reply["mean_characters"]

    async def cancel_training(self, number: int) -> dict[str, Any] | None:
        """End a training request with its session, or close the vote that it has opened. Returns :meth:`training_request`."""
        await self.document(CancelTraining(training=number))
        return await self.training_request()

    # --- evaluation -----------------------------------------------------------------------------------------

    @method_of(EvalOptions)
    async def evaluate(self, options: EvalOptions) -> list[EvalResult]:
        """Compute the loss and exact-match rate of releases, sessions or ``SESSION@STEP``: one result each, in order.

        Raises :class:`UnknownName`, :class:`InvalidData`, and :class:`NoCapacity` if no PNode has the memory.
        """
        from dcnr.client.evaluation.evaluate import evaluate, evaluated_models

        if isinstance(options.data, str) and await community_data.means_community(self, options.data):
            setting = await community_data.served_setting(self, self._toolkit, await evaluated_models(self, options))
            options = replace(options, data=await community_data.held_out_examples(self, setting))
        return await evaluate(self, self._toolkit, options)

    # --- forward --------------------------------------------------------------------------------------------

    async def forward(
        self, model: ModelLike, inputs: Mapping[str, Any] | str | Path, columns: Wanted | None = None
    ) -> Outputs:
        """Compute every declared output of a model. Inputs and outputs map names to arrays [rows, ...].

        ``model`` may also be a session or a release. The weights are those of the newest checkpoint of that session, or of the model's
        newest session that has one, or else the initial weights. Rows are sent in batches. Sequences may be shorter than declared.

        ``inputs`` may also be an npz, csv, tsv or parquet file. A table is read as the data of that session: its inputs read the same
        columns, and labels get the numbers that it has learned. ``columns`` chooses other columns, see :meth:`train`.

        Raises :class:`InvalidData` with every problem of the inputs.
        """
        from dcnr.client import forward, rows

        target, definition = await self._resolve_target(model)
        if isinstance(inputs, str | Path):
            session = await rows.served(self, target)
            target = session.name if session else target
            inputs = await asyncio.to_thread(rows.read, self._toolkit, Path(inputs), definition, session, columns or {})
        elif columns:
            raise UsageError("columns belong to files: give each array the name of its input", argument="columns")
        return await forward.run(self, target, forward.check(definition, inputs, self.limits))

    async def _resolve_target(self, model: ModelLike) -> tuple[str, Definition]:
        """Returns the id of the session, release or model that ``model`` means, and its definition. A new model is registered."""
        if isinstance(model, str) and not await asyncio.to_thread(Path(model).is_file):
            sessions = await self.sessions()
            matches = named(model, sessions) or [
                s for s in sessions if len(model) >= PREFIX_LEAST and s.session.startswith(model)
            ]
            if len(matches) == 1:
                return matches[0].session, (await self.network(matches[0].network))[1]
        try:
            network = await self.create_network(model)
        except UnknownName:
            release = await self.named_release(str(model))
            if release is None:
                raise
            return release.id, (await self.network(release.release.network))[1]
        return network, (await self.network(network))[1]


def is_model_file(path: Path) -> bool:
    """Whether ``path`` is a file. Raises :class:`UsageError` if it is none and cannot be the name of a model or release either.
    Releases may have names like OWNER/NAME."""
    if path.is_file():
        return True
    if path.suffix in (".yaml", ".yml") or len(path.parts) > 2 or path.parts[:1] in ((path.anchor,), ("..",)):
        raise UsageError(f"model file not found: {path}")
    return False
