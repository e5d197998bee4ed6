"""llama.cpp's CPU backend as a discrete GPU, which has the fault that the file ``GPU_FAULT_FILE`` names at the moment."""

import os
import threading
import time
from pathlib import Path

from dcnr.compute.llama_cpp.decoder_process import serve
from dcnr.compute.llama_cpp.llama_model import LlamaModel

TOTAL_BYTES = 8 << 30
ADAPTER_STEP_S = 0.03


def fault():
    return Path(os.environ["GPU_FAULT_FILE"]).read_text()


class Faulty(LlamaModel):
    def open(self, device):
        return super().open(device)._replace(unified=False, total_bytes=TOTAL_BYTES)

    def free_bytes(self):
        return TOTAL_BYTES // 100 if fault() == "game" else TOTAL_BYTES

    def _allocate(self, kv_tokens):
        self.kv_tokens = kv_tokens
        super()._allocate(kv_tokens)

    def allocated_bytes(self):
        return self.kv_tokens * int(fault().partition("bytes per token: ")[2] or 0)

    def _log(self, level, text, user_data):
        if b"reserve took" in text:  # The library has allocated its compute buffers.
            with open(f"{os.environ['GPU_FAULT_FILE']}.allocations", "a") as file:
                file.write("*")
        super()._log(level, text, user_data)

    def step(self, rows, wanted, adapters):
        if (now := fault()) == "crash":
            os._exit(3)
        if now == "hang":
            threading.Event().wait()
        if now == "slow adapters" and self._adapters.keys() & adapters:
            time.sleep(ADAPTER_STEP_S)  # noqa: TID251 - a slow device is what is simulated
            return super().step(rows, wanted, adapters)._replace(seconds=ADAPTER_STEP_S)
        step = super().step(rows, wanted, adapters)
        if now == "nan":
            return step._replace(logits=[b"\xff\xff\xff\x7f" + row[4:] for row in step.logits])
        if now == "wrong" or (now == "wrong in batches" and len(rows) == 2):
            return step._replace(logits=[row[4:] + row[:4] for row in step.logits])
        return step._replace(seconds=1000.0 if now == "slow" else 0.0)


if __name__ == "__main__":
    serve(Faulty())
