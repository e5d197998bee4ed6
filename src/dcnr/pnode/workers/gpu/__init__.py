"""Forward and backward passes of data-parallel training on a GPU, in a process of its own. Everything else stays on the CPU."""
