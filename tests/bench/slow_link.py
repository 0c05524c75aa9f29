"""A TCP proxy on loopback that delays all bytes, like a distant network. It needs no privileges."""

import asyncio
import contextlib
import threading
from collections.abc import Iterator


async def forward(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, seconds: float) -> None:
    loop = asyncio.get_running_loop()
    with contextlib.suppress(ConnectionError):
        while data := await reader.read(1 << 16):
            loop.call_later(seconds, writer.write, data)
    loop.call_later(seconds, writer.close)


@contextlib.contextmanager
def delayed(target: str, round_trip: float) -> Iterator[str]:
    """Returns an address that leads to `target`. A new connection also costs one round trip, as TCP's handshake does."""
    host, port = target.rsplit(":", 1)

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await asyncio.sleep(round_trip)
        try:
            from_target, to_target = await asyncio.open_connection(host, port)
        except ConnectionError:
            writer.close()
            return
        await asyncio.gather(forward(reader, to_target, round_trip / 2), forward(from_target, writer, round_trip / 2))

    loop = asyncio.new_event_loop()
    server = loop.run_until_complete(asyncio.start_server(serve, "127.0.0.1", 0))
    threading.Thread(target=loop.run_forever, daemon=True).start()
    try:
        yield f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
    finally:
        loop.call_soon_threadsafe(server.close)
