"""``dcnr model check``: compares the import of a pretrained model with ``transformers``, and prints a report to send in."""

from __future__ import annotations

import platform
from collections.abc import Mapping
from importlib.metadata import version
from pathlib import Path
from typing import Annotated, Any

import typer

from dcnr.base.platform.progress_bar import progress_bar
from dcnr.cli.hub import RevisionOption, ask
from dcnr.cli.options import JsonOption, YesOption
from dcnr.cli.show.output import EXIT_FAILURE, print_fields, print_json, size
from dcnr.errors import Unavailable, UnknownName, UsageError

_ONLY_INT8 = (
    ". The import is right, because float32 agrees. If the model is sensitive to rounding, use --serve-precision fp16"
)
_PARTS = ("tokenizer", "chat_template", "float32", "int8")


def check(
    source: Annotated[
        str, typer.Argument(metavar="NAME|DIR", help="A model of the hub, or a folder. No GGUF file or release.")
    ],
    tokens: Annotated[int, typer.Option(min=2, help="Length of the text. Exceed a sliding window to check it.")] = 256,
    revision: RevisionOption = "",
    yes: YesOption = False,
    json: JsonOption = False,
) -> None:
    """Compare a model's import with transformers, on this machine.

    Checks the tokenizer, the chat template, the float32 reference and the int8 kernels, one layer at a time, so that the model need not fit
    in memory. Prints a report without private paths, and exits with 1 if a part deviates.
    """
    from dcnr.base.installation import pip_command, torch_command
    from dcnr.cli.doctor.numeric import cpu
    from dcnr.compute.formats import read_pretrained
    from dcnr.compute.formats.fields import CONFIG
    from dcnr.compute.formats.small_files import file_in, read_json
    from dcnr.model.weight_formats import DEFAULT_FORMAT
    from dcnr.pnode.process.serving import chosen_backend
    from dcnr.pnode.process.serving_threads import serving_threads

    try:
        from dcnr.cli.verification.model_check.comparison import compare
    except ImportError as error:
        install = torch_command() if error.name == "torch" else pip_command("--upgrade", "transformers")
        raise Unavailable(f"the check needs torch and transformers ({error.msg}): {install}") from error
    folder, backend = _folder(source, revision, yes), chosen_backend(DEFAULT_FORMAT.name, serving_threads(0))
    model = read_pretrained(folder, context_most=tokens)
    with progress_bar(in_bytes=False) as progress:
        results = compare(folder, model, backend, progress)
    facts = {
        "model": model.origin.get("hub", "a local folder"),
        "revision": model.origin.get("revision", "not known"),
        "family": read_json(file_in(folder, CONFIG))["model_type"],
        "parameters": model.parameters,
        "ignored_fields": ", ".join(model.ignored) or "none",
        "tokens": results["tokens"],
        "versions": ", ".join(f"{name} {version(name)}" for name in ("dcnr", "transformers", "torch", "tokenizers")),
        "system": f"{platform.system()}, Python {platform.python_version()}",
        "cpu": ", ".join(filter(None, map(cpu().get, ("architecture", "model name", "instructions")))),
        "kernels": results["kernels"],
    }
    failed = [part for part in _PARTS if results[part] and not results[part]["passed"]]
    if json:
        print_json(facts | results | {"passed": not failed})
    else:
        verdict = f"FAILED: {', '.join(failed)}" if failed else "passed"
        if failed == ["int8"]:
            verdict += _ONLY_INT8
        print_fields(facts | {part: _summary(results[part]) for part in _PARTS} | {"verdict": verdict})
    if failed:
        raise typer.Exit(EXIT_FAILURE)


def _folder(source: str, revision: str, yes: bool) -> Path:
    """Returns the folder of a model. That of a hub model is downloaded first, after a confirmation unless ``yes``."""
    from dcnr.compute.formats import hub, read_definition
    from dcnr.compute.formats.adapters import is_adapter
    from dcnr.compute.formats.gguf.sources import GgufSource
    from dcnr.compute.formats.sources import locate, resolved

    try:
        found = resolved(locate(source, revision))
    except (UnknownName, Unavailable) as error:
        if "/" in source:
            raise
        raise type(error)(f"{error}. A release cannot be checked: name the model that it was imported from") from error
    if isinstance(found, GgufSource) or is_adapter(found):
        kind = "a GGUF model" if isinstance(found, GgufSource) else "a LoRA adapter"
        raise UsageError(f"{source} is {kind}, which cannot be checked: name the safetensors model it was made from")
    if isinstance(found, Path):
        return found
    read_definition(hub.describe(found))  # What is not supported need not be downloaded.
    if left := hub.left_bytes(found):
        ask(f"Download {found.name} ({size(left)}, license: {found.licence or 'not known'})?", yes)
    with progress_bar() as progress:
        return hub.download(found, progress)


def _summary(result: Mapping[str, Any] | None) -> str:
    if result is None:
        return "the model has none"
    if different := result.get("different"):
        return f"DIFFERENT for the samples {different}"
    if "samples" in result:
        return f"equal for {result['samples']} samples"
    errors, first = result["relative_errors"], result["first_deviation"]
    return (
        (f"DEVIATES first at {first} by {errors[first]:.2g}" if first else f"within {max(errors.values()):.2g}")
        + f" (tolerance {result['tolerance']:g}); logits: relative error {errors['logits']:.2g}, largest {result['max_logit_error']:.2g}, "
        f"KL {result['kl_divergence']:.2g}, top-1 agreement {result['top1_agreement']:.1%}"
    )
