"""A client that writes at a steady rate, and records the latency and the result of every put."""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from queue import SimpleQueue
from threading import Event, Thread

import grpc

from memberflow.etcd.transport.connection import etcd3

PUTS_PER_SECOND = 50
# The timeout of a put, in seconds. It is etcdctl's default.
TIMEOUT = 5.0


@dataclass(frozen=True)
class Put:
    """One request. The times are monotonic."""

    sent_at: float
    ended_at: float
    code: grpc.StatusCode

    @property
    def succeeded(self) -> bool:
        return self.code is grpc.StatusCode.OK

    @property
    def timed_out(self) -> bool:
        """Whether it failed only at its deadline. etcd may notice that first, and then returns a code of its own."""
        return not self.succeeded and self.ended_at - self.sent_at > 0.99 * TIMEOUT


@contextmanager
def steady_writes(ports: Sequence[int]) -> Iterator[list[Put]]:
    """
    Write to the members at these client ports until the block exits. Yield a list, which then has all the puts.

    Like etcd's Go client, this balances round robin over the endpoints that are connected, and does not repeat a put
    that it has sent. A put does not wait for the one before it, so a single lost request does not count as a pause.
    """
    target = "ipv4:" + ",".join(f"127.0.0.1:{port}" for port in ports)
    ended: SimpleQueue[Put] = SimpleQueue()
    puts: list[Put] = []
    stop = Event()

    def record(sent_at: float, future: grpc.Future) -> None:
        ended.put(Put(sent_at, time.monotonic(), future.code()))

    def write(channel: grpc.Channel) -> None:
        kv, request = etcd3.etcdrpc.KVStub(channel), etcd3.etcdrpc.PutRequest(key=b"load", value=b"value")
        futures, due = [], time.monotonic()
        while not stop.wait(due - time.monotonic()):
            on_done = partial(record, time.monotonic())
            futures.append(kv.Put.future(request, timeout=TIMEOUT, wait_for_ready=True))
            futures[-1].add_done_callback(on_done)
            due += 1 / PUTS_PER_SECOND
        puts.extend(ended.get() for _ in futures)

    options = [("grpc.lb_policy_name", "round_robin"), ("grpc.enable_http_proxy", 0)]
    with grpc.insecure_channel(target, options) as channel:
        writer = Thread(target=write, args=(channel,))
        writer.start()
        try:
            yield puts
        finally:
            stop.set()
            writer.join()
