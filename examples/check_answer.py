"""Checks a community's answer on your own machine: equal settings give the same tokens on every CPU.

    python examples/check_answer.py http://127.0.0.1:8000/v1 MODEL "When does the club meet?"

MODEL is what the community serves as `current`: its published name or GGUF file or, if it is fine-tuned, the folder that
`dcnr model export-hf current FOLDER` writes. It needs the package `openai`, and your key in OPENAI_API_KEY.
"""

import sys

from openai import OpenAI

import dcnr

url, model, question = sys.argv[1:]
messages, settings = [{"role": "user", "content": question}], {"seed": 7, "max_tokens": 100}
theirs = OpenAI(base_url=url).chat.completions.create(model="current", messages=messages, **settings).choices[0].message
ours = dcnr.LLM(model).chat(messages, dcnr.SamplingParams(**settings))[0].outputs[0]
print("equal:" if ours.text == theirs.content else f"DIFFERENT: {theirs.content!r} should be", repr(ours.text))
