"""Checks a community's answer on your own machine: equal settings give the same tokens on every CPU.

    python examples/check_answer.py http://127.0.0.1:8000/v1 MODEL "When does the club meet?"

MODEL is what the community serves by default: its published name or GGUF file or, if it is fine-tuned, the folder that
`dcnr model export-hf current FOLDER` writes. It needs the package `openai`, and your key in OPENAI_API_KEY.
"""

import sys

from openai import OpenAI

import dcnr

if len(sys.argv) != 4:
    sys.exit(__doc__)

url, model, question = sys.argv[1:]
messages, settings = [{"role": "user", "content": question}], {"seed": 7, "max_tokens": 100}
# The empty name means the default model.
theirs = OpenAI(base_url=url).chat.completions.create(model="", messages=messages, **settings).choices[0].message
ours = dcnr.LLM(model).chat(messages, dcnr.SamplingParams(**settings))[0].outputs[0]
if ours.text != theirs.content:
    sys.exit(f"DIFFERENT: {theirs.content!r} should be {ours.text!r}")
print("equal:", repr(ours.text))
