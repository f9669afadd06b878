"""A rate-limiting TCP proxy for a member's peer port."""

from __future__ import annotations

import socket
import time
from contextlib import suppress
from threading import Thread

from memberflow.local.processes import free_port


class Throttle:
    """
    Forwards `port` to `upstream`, limiting each connection to `rate` bytes per second in either direction.

    With `host`, it listens on that address and on the upstream's own port number.
    """

    def __init__(self, upstream: int, rate: int, host: str = "") -> None:
        self.port = upstream if host else free_port()
        self._upstream = upstream
        self.rate = rate
        self._listener = socket.create_server((host or "127.0.0.1", self.port))
        Thread(target=self._accept, daemon=True).start()

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.port}"

    def close(self) -> None:
        """Stop listening, and end each connection as soon as it carries anything."""
        with suppress(OSError):
            self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()
        self.rate = 0

    def _accept(self) -> None:
        with suppress(OSError):
            while True:
                client, _ = self._listener.accept()
                Thread(target=self._relay, args=(client,), daemon=True).start()

    def _relay(self, client: socket.socket) -> None:
        with client, suppress(OSError), socket.create_connection(("127.0.0.1", self._upstream)) as server:
            back = Thread(target=self._pump, args=(server, client), daemon=True)
            back.start()
            self._pump(client, server)
            back.join()

    def _pump(self, source: socket.socket, target: socket.socket) -> None:
        with suppress(OSError):
            while (data := source.recv(16384)) and (rate := self.rate):
                target.sendall(data)
                time.sleep(len(data) / rate)
        for end in (source, target):
            with suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)
