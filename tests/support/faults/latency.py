"""A TCP proxy that makes a member seem far away."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from threading import Thread

from memberflow.local.processes import free_port


class Latency:
    """
    Forwards `port` to `upstream`, and adds `round_trip` seconds, which a test may change at any time.

    A change of `upstream` affects only new connections, as at a load balancer.

    The TCP handshake costs a round trip too, and so does every doubling of the window in TCP's slow start.
    """

    def __init__(self, upstream: int) -> None:
        self.port = free_port()
        self.upstream = upstream
        self.round_trip = 0.0
        self._loop = asyncio.new_event_loop()
        self._stop = asyncio.Event()
        server = self._loop.run_until_complete(asyncio.start_server(self._relay, "127.0.0.1", self.port))
        self._thread = Thread(target=self._loop.run_until_complete, args=(self._serve(server),), daemon=True)
        self._thread.start()

    def close(self) -> None:
        """Stop listening, and wait for the connections to end. Stop the member first."""
        self._loop.call_soon_threadsafe(self._stop.set)
        self._thread.join()
        self._loop.close()

    async def _serve(self, server: asyncio.Server) -> None:
        await self._stop.wait()
        # A connection that has just been accepted has no relay task yet, and asyncio leaks it if the server closes now.
        self._loop.remove_reader(server.sockets[0])
        while tasks := asyncio.all_tasks() - {asyncio.current_task()}:
            await asyncio.gather(*tasks)
        server.close()

    async def _relay(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await asyncio.sleep(self.round_trip)
        with suppress(OSError):
            server_reader, server_writer = await asyncio.open_connection("127.0.0.1", self.upstream)
            await asyncio.gather(self._pump(reader, server_writer), self._pump(server_reader, writer))
        writer.close()

    async def _pump(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        window, burst, last_read_at, arrival = 14_600, 0, 0.0, 0.0
        with suppress(OSError):
            while data := await reader.read(1460):
                now = self._loop.time()
                burst, last_read_at = (burst if now - last_read_at < self.round_trip / 2 else 0) + len(data), now
                arrival = max(arrival + 1e-6, now + self.round_trip / 2)
                if burst > window:
                    window, burst, arrival = 2 * window, 0, arrival + self.round_trip
                self._loop.call_at(arrival, lambda data=data: writer.is_closing() or writer.write(data))
        await asyncio.sleep(arrival + 0.001 - self._loop.time())
        writer.close()
