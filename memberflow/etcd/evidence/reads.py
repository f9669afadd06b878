"""The read requests with which evidence is gathered, and functions that sort their responses."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any

from memberflow.etcd.stubs import rpc_pb2
from memberflow.etcd.transport.errors import Responses
from memberflow.membership.reasons.errors import MemberflowError
from memberflow.membership.reasons.etcd_errors import Kind, has_kind

# The timeout of each request, in seconds. Without quorum, a linearizable read would hang until etcd's own 7 s timeout.
REQUEST_TIMEOUT = 2.0

STATUS_REQUEST = rpc_pb2.StatusRequest()
LINEARIZABLE_LIST_REQUEST = rpc_pb2.MemberListRequest(linearizable=True)
#: Reads a member's local, possibly stale list, which works without a leader.
LOCAL_LIST_REQUEST = rpc_pb2.MemberListRequest()
#: Changes nothing, but goes through raft, so it makes the leader commit an entry.
ALARM_LIST_REQUEST = rpc_pb2.AlarmRequest(action=rpc_pb2.AlarmRequest.GET)

#: Takes URLs, a method name, a request and a timeout in seconds. Returns the response or the error of each URL.
ReadFunction = Callable[[Iterable[str], str, Any, float], Responses]


def successful(responses: Responses) -> dict[str, Any]:
    """Return the responses that are not errors."""
    return {url: response for url, response in responses.items() if not isinstance(response, MemberflowError)}


def failed(responses: Responses) -> dict[str, MemberflowError]:
    """Return the errors among the responses."""
    return {url: error for url, error in responses.items() if isinstance(error, MemberflowError)}


def urls_without_quorum(list_errors: Responses) -> list[str]:
    """Return the URLs at which a linearizable read has failed as it does without quorum."""
    return [url for url, error in list_errors.items() if has_kind(error, Kind.DeadlineExceeded, Kind.NoLeader)]


def describe_list_errors(list_errors: Responses) -> list[str]:
    """Describe why the member list could not be read from these URLs."""
    no_quorum_urls = urls_without_quorum(list_errors)
    causes = [str(error) for url, error in list_errors.items() if url not in no_quorum_urls]
    if no_quorum_urls:
        causes.append(f"linearizable reads failed at {', '.join(no_quorum_urls)}, so the cluster may have lost quorum")
    return causes
