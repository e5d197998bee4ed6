"""Keeps the former names of moved modules importable, and startable with ``python -m``.

Packages of node types import them (``docs/guides/custom-node-types.md``), and a process that was running during an upgrade starts its child
processes by the names that it knows. A former name gives the same module object as the current one.
"""

from __future__ import annotations

import importlib.util
import sys
from importlib.machinery import ModuleSpec
from types import CodeType, ModuleType
from typing import Any

MOVED = {
    "dcnr.adapters.chat": "dcnr.inference.chat",
    "dcnr.adapters.torch": "dcnr.compute",
    "dcnr.cli.processes.evidence_child": "dcnr.verification.evidence_child",
    "dcnr.cli.processes.verify_child": "dcnr.verification.session_child",
    "dcnr.client.background": "dcnr.platform.background",
    "dcnr.client.defaults": "dcnr.training.defaults",
    "dcnr.compute.data_parallel": "dcnr.workers.data_parallel",
    "dcnr.compute.data_parallel.whole_model": "dcnr.compute.whole_model",
    "dcnr.compute.deviation": "dcnr.workers.deviation",
    "dcnr.compute.executor": "dcnr.workers.executor",
    "dcnr.compute.gpu": "dcnr.workers.gpu",
    "dcnr.compute.misbehaving": "dcnr.workers.misbehaving",
    "dcnr.dataservice.file_kinds": "dcnr.model.io.file_kinds",
    "dcnr.dataservice.preparation": "dcnr.data.preparation",
    "dcnr.gateway.chat": "dcnr.inference.chat",
    "dcnr.gateway.fields": "dcnr.completions.fields",
    "dcnr.gateway.messages": "dcnr.completions.messages",
    "dcnr.gateway.reasoning": "dcnr.completions.reasoning",
    "dcnr.gateway.structured": "dcnr.completions.structured",
    "dcnr.gateway.text_stream": "dcnr.completions.text_stream",
    "dcnr.gateway.tools": "dcnr.completions.tools",
    "dcnr.gateway.truncation": "dcnr.answers.truncation",
    "dcnr.huggingface.gguf_architecture": "dcnr.huggingface.gguf.architecture",
    "dcnr.huggingface.gguf_dialects": "dcnr.huggingface.gguf.dialects",
    "dcnr.huggingface.gguf_file": "dcnr.huggingface.gguf.file",
    "dcnr.huggingface.gguf_hyperparameters": "dcnr.huggingface.gguf.hyperparameters",
    "dcnr.huggingface.gguf_import": "dcnr.huggingface.gguf.importing",
    "dcnr.huggingface.gguf_layout": "dcnr.huggingface.gguf.layout",
    "dcnr.huggingface.gguf_reader": "dcnr.huggingface.gguf.reader",
    "dcnr.huggingface.gguf_sources": "dcnr.huggingface.gguf.sources",
    "dcnr.huggingface.gguf_text": "dcnr.huggingface.gguf.text",
    "dcnr.huggingface.gguf_tokenizer": "dcnr.huggingface.gguf.tokenizer",
    "dcnr.huggingface.gguf_tokenizer_table": "dcnr.huggingface.gguf.tokenizer_table",
    "dcnr.huggingface.gguf_variants": "dcnr.huggingface.gguf.variants",
    "dcnr.huggingface.modelfile": "dcnr.huggingface.gguf.modelfile",
    "dcnr.huggingface.ollama_store": "dcnr.huggingface.gguf.ollama_store",
    "dcnr.huggingface.usual_templates": "dcnr.huggingface.gguf.usual_templates",
    "dcnr.inference.chat.rendering": "dcnr.completions.sandboxes.rendering",
    "dcnr.inference.constraints.compilation": "dcnr.completions.sandboxes.compilation",
    "dcnr.inference.constraints.sandbox": "dcnr.completions.sandboxes.grammars",
    "dcnr.inference.loop": "dcnr.workers.serving.loop",
    "dcnr.inference.numpy_sampler": "dcnr.workers.numpy_sampler",
    "dcnr.inference.outputs": "dcnr.completions.outputs",
    "dcnr.inference.processes": "dcnr.workers.serving.processes",
    "dcnr.inference.serving_process": "dcnr.workers.serving.serving_process",
    "dcnr.inference.stage_messages": "dcnr.workers.serving.stage_messages",
    "dcnr.network": "dcnr.model",
    "dcnr.people.citations": "dcnr.documents.grounding.citations",
    "dcnr.people.date_order": "dcnr.documents.content.date_order",
    "dcnr.people.dates": "dcnr.documents.language.dates",
    "dcnr.people.decisions": "dcnr.documents.grounding.decisions",
    "dcnr.people.document_calls": "dcnr.documents.calls",
    "dcnr.people.document_date": "dcnr.documents.content.document_date",
    "dcnr.people.document_hints": "dcnr.documents.grounding.injection_hints",
    "dcnr.people.documents": "dcnr.documents.content.passages",
    "dcnr.people.editions": "dcnr.documents.content.editions",
    "dcnr.people.encoder_pieces": "dcnr.documents.encoder_pieces",
    "dcnr.people.excerpts": "dcnr.documents.content.excerpts",
    "dcnr.people.grounding": "dcnr.documents.grounding.prompt",
    "dcnr.people.injection": "dcnr.documents.grounding.injection",
    "dcnr.people.intent": "dcnr.documents.grounding.intent",
    "dcnr.people.language": "dcnr.documents.language.detection",
    "dcnr.people.sentences": "dcnr.documents.language.sentences",
    "dcnr.people.token_estimate": "dcnr.documents.language.token_estimate",
    "dcnr.people.words": "dcnr.documents.language.words",
    "dcnr.retrieval": "dcnr.answers.search",
    "dcnr.retrieval.corrections": "dcnr.answers.corrections.lookup",
    "dcnr.retrieval.library": "dcnr.answers.library",
    "dcnr.retrieval.paraphrases": "dcnr.answers.corrections.paraphrases",
    "dcnr.retrieval.terms": "dcnr.documents.language.terms",
    "dcnr.retrieval.unanswered": "dcnr.answers.corrections.unanswered",
    "dcnr.runtime.children": "dcnr.platform.children",
    "dcnr.runtime.conversion": "dcnr.training.conversion",
    "dcnr.runtime.durable": "dcnr.platform.durable",
    "dcnr.runtime.gguf_blocks": "dcnr.model.gguf_blocks",
    "dcnr.runtime.keywords": "dcnr.keywords",
    "dcnr.runtime.machine_name": "dcnr.platform.machine_name",
    "dcnr.runtime.process_start": "dcnr.platform.process_start",
    "dcnr.runtime.terminal": "dcnr.platform.terminal",
    "dcnr.session.chat": "dcnr.training.chat",
    "dcnr.session.columns": "dcnr.training.columns",
    "dcnr.session.dataset": "dcnr.training.dataset",
    "dcnr.session.documents": "dcnr.json_documents",
    "dcnr.session.fit": "dcnr.training.fit",
    "dcnr.session.options": "dcnr.training.options",
    "dcnr.session.origin": "dcnr.training.origin",
    "dcnr.session.recipe": "dcnr.training.recipe",
    "dcnr.session.rows": "dcnr.training.rows",
    "dcnr.session.state_format": "dcnr.model.state_format",
    "dcnr.system.memory": "dcnr.platform.available_memory",
    "dcnr.wiring": "dcnr.roles.client",
}
"""Former name of a module or package, to its current name. Submodules follow their package, unless they have an entry."""
LAYOUT = 6
"""Revision of the modules that fork servers preload. Raise it, here and in ``roles/contributing.py`` and ``roles/serving.py``, when they
move or change their interfaces: a worker that an older server has forked then starts a new interpreter."""
_DISSOLVED = "dcnr.adapters"
"""A former package without a successor. It is imported as an empty one, because former names lie below it."""


class FormerNames:
    """Import hook (finder and loader) for :data:`MOVED`. It must be first in ``sys.meta_path``, or submodules would be loaded twice."""

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        if name == _DISSOLVED:
            return ModuleSpec(name, None, is_package=True)
        former = name
        while former and former not in MOVED:
            former = former.rpartition(".")[0]
        if not former:
            return None
        spec = importlib.util.find_spec(MOVED[former] + name.removeprefix(former))
        if spec is None:
            return None
        loader: Any = self
        return ModuleSpec(name, loader, origin=spec.origin, loader_state=spec)

    def create_module(self, spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: Any) -> None:
        current: ModuleType = importlib.import_module(module.__spec__.loader_state.name)
        sys.modules[module.__name__] = current

    def get_code(self, name: str) -> CodeType | None:
        """The code that ``python -m name`` runs."""
        spec: Any = self.find_spec(name)
        code: CodeType | None = spec.loader_state.loader.get_code(spec.loader_state.name)
        return code
