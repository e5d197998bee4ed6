"""The client's side of inference: requests go directly to the PNodes with a replica of the model, with failover between them.

The client keeps the request and the tokens so far. If a replica is lost, another one prefills them and continues. If both compute the same
bits (one serving class), it samples the same tokens, because the random numbers depend only on seed and position.
"""

from __future__ import annotations

import hashlib
from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing
from dataclasses import replace
from typing import Self

from dcnr.base.privacy import Audience, audience_named
from dcnr.client.completion import Completion
from dcnr.client.failover_queue import FailoverQueue
from dcnr.client.replica_choice import ReplicaChooser
from dcnr.client.replica_streams import ReplicaStreams
from dcnr.client.replicas import InferenceRequests, ReplicaTracker, ServedModel
from dcnr.compute.completions.outputs import TokenChunk
from dcnr.compute.completions.request import CompletionParams
from dcnr.errors import NotInThisVersion, Refused
from dcnr.protocol import messages as m


async def choose_generator(answers: Answers, *, tokens: int | None = None) -> ServedModel | None:
    """Decides how to generate text. Returns the served model to use KV-cached replicas, or ``None`` to use :func:`uncached_tokens`.

    Replicas are used for every model that supports a KV cache. A single request, which gives the least context that it needs as ``tokens``,
    also does without them if that is more than they have, or if no PNode can host a replica.
    """
    try:
        model = await answers.model()
    except (NotInThisVersion, Refused):
        # The model cannot use a KV cache, or this caller gets no replicas.
        return None
    return None if tokens is not None and (tokens > model.context or answers.reason) else model


async def uncached_tokens(client: InferenceRequests, request: m.Generate) -> AsyncGenerator[int]:
    """Generates without a KV cache, through the orchestrator (:mod:`dcnr.orchestrator.inference.uncached_generation`)."""
    async with aclosing(client.stream(request)) as replies:
        async for reply in replies:
            assert isinstance(reply, m.Generated)
            if reply.token >= 0:  # The first record names the session and step; it carries no token.
                yield reply.token


class Answers:
    """Streams completions from the replicas of one model. Use it as an asynchronous context manager; while idle, it costs nothing."""

    def __init__(
        self,
        client: InferenceRequests,
        target: str,
        precision: str = "",
        replicas: int = 0,
        audience: str = Audience.TRUSTED,
    ) -> None:
        """``target``: a release, ``current``, a session, ``SESSION@STEP`` or a model. ``precision``: of the weights, ``int8``,
        ``fp16`` or ``float32``; '' = the network's default. ``replicas``: for a batch job, the number of PNodes to spread the requests over;
        they unload the model afterwards, and no GPU computes its completions. ``audience``: the machines of a community that may read the
        prompts of :meth:`stream`: ``trusted`` ones, also those of ``members``, or with ``public`` also those of guests."""
        self._replicas = ReplicaTracker(client, target, precision, replicas, audience=audience_named(audience))
        self._chooser = ReplicaChooser(self._replicas, client.limits, target, batch_job=replicas > 0)
        self._streams = ReplicaStreams(client, self._replicas, self._chooser)
        self._failover, self._is_batch_job = FailoverQueue(), replicas > 0
        self._cache_secret = client.cache_secret

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        await self._replicas.close()

    async def model(self) -> ServedModel:
        """Returns the model version that is served now.

        Raises :class:`UnknownName`, :class:`NotInThisVersion` if the model cannot use a KV cache, and :class:`Unavailable` if no
        orchestrator replies within ``client_patience_s``.
        """
        with self._replicas.used():
            return await self._replicas.model()

    @property
    def reason(self) -> str:
        """Why no PNode hosts a replica that may read the client's prompts, as known after :meth:`model`; '' = one is ready or loading."""
        return self._replicas.why_unserved(self._replicas.privacy)

    @property
    def replicas(self) -> ReplicaTracker:
        """The subscription to the model's replicas."""
        return self._replicas

    async def stream(
        self,
        prompt: Sequence[int],
        *,
        max_tokens: int = 64,
        sampling: m.Sampling | None = None,
        seed: int | None = None,
        stop: Sequence[int] = (),
        logprobs: int = -1,
        prompt_logprobs: bool = False,
        min_tokens: int = 0,
        cache_salt: str = "",
        constraint: m.Constraint | None = None,
        drafts: bool = True,
        validate: bool = False,
        patient: bool = False,
    ) -> AsyncGenerator[TokenChunk]:
        """Streams a completion of up to ``max_tokens`` tokens, as :meth:`generate` does. The arguments are the fields of
        :class:`~dcnr.compute.completions.request.CompletionParams`, but ``stop`` is its ``stop_tokens``, and ``validate`` its ``exact``."""
        await self.model()  # The orchestrator tells whose machine this is.
        params = CompletionParams(
            prompt=tuple(prompt),
            max_tokens=max_tokens,
            sampling=sampling or m.Sampling(),
            seed=seed,
            stop_tokens=tuple(stop),
            logprobs=logprobs,
            prompt_logprobs=prompt_logprobs,
            min_tokens=min_tokens,
            cache_salt=cache_salt,
            constraint=constraint,
            drafts=drafts,
            privacy=self._replicas.privacy,
            exact=validate,
            patient=patient,
        )
        async with aclosing(self.generate(params)) as chunks:
            async for chunk in chunks:
                yield chunk

    def _secret_salt(self, params: CompletionParams) -> str:
        """The request's salt for PNodes. It keeps others from reading cached prompts by the hits of guesses where
        a PNode does not separate its callers: without a community, and in version 0.6.0. A replica learns it, so
        it depends on the privacy."""
        scope = f"{params.privacy.audience} {params.privacy.person} {params.cache_salt}"
        return hashlib.blake2b(scope.encode(), key=self._cache_secret, digest_size=16).hexdigest()

    async def generate(self, params: CompletionParams) -> AsyncGenerator[TokenChunk]:
        """Streams a completion's tokens, at most until the context is full. Closing the generator aborts the request. The tokens of
        untrusted PNodes come in pieces, each after its audit, unless those PNodes are the asker's own.

        Raises :class:`UsageError` for an invalid request, :class:`NoCapacity` if too many others wait, and :class:`Unavailable` if no
        replica responds for ``client_patience_s``, or nothing can validate its tokens.
        """
        with self._replicas.used():
            model = await self._replicas.model()
            params = replace(
                params,
                constraint=params.constraint and replace(params.constraint, tokenizer=model.tokenizer),
                privacy=params.believed if params.has_logprobs else params.privacy,  # No audit covers logprobs.
                exact=params.exact or self._is_batch_job,
                cache_salt=self._secret_salt(params),
            )
            completion = Completion(params=params, request=params.to_ask(model.context), tokenizer=model.tokenizer)
            while not completion.finish:
                if (finish := completion.ended()) and completion.lost is not None:  # Only the last message was lost.
                    yield replace(completion.origin, finish=finish)
                    return
                # A failover without tokens costs no more than a new request, so it is not queued.
                queued = completion.lost is not None and bool(completion.given)
                if queued:
                    await self._failover.acquire(
                        len(params.prompt) + len(completion.given), max(1, len(self._replicas.ready))
                    )
                try:
                    async with aclosing(self._streams.stream(completion)) as chunks:
                        async for chunk in chunks:
                            if queued:  # The replica has resumed it, or has queued it.
                                self._failover.release()
                                queued = False
                            yield chunk
                finally:
                    if queued:
                        self._failover.release()
