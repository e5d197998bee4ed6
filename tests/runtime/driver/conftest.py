from tests.blocking_calls import no_blocking_call_on_the_loop  # noqa: F401
