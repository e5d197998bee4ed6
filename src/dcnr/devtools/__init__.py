"""Tools for developers: the deterministic simulator, benchmarks and fault injection. No other part of the product depends on them."""
