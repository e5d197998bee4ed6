"""A TCP server for tests that closes the connections of its handlers. An unclosed socket fails whichever test runs when it is collected."""

import asyncio


async def start_tcp_server(handle, host="127.0.0.1", port=0):
    """Like ``asyncio.start_server``, but a connection is closed when ``handle`` returns, raises or is canceled, even before it starts."""
    handlers = set()

    def accept(reader, writer):
        handler = asyncio.create_task(handle(reader, writer))
        handlers.add(handler)
        handler.add_done_callback(handlers.discard)
        handler.add_done_callback(lambda _: writer.close())

    return await asyncio.start_server(accept, host, port)
