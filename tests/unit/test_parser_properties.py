"""Whatever bytes a member sends, each parser returns a small value that survives a trip through Temporal."""

from __future__ import annotations

import inspect
import json
import ssl
from contextlib import suppress
from dataclasses import asdict

import grpc
import pytest
import trustme
from google.protobuf.message import DecodeError
from hypothesis import example, given, settings
from hypothesis import strategies as st

from memberflow.etcd import parsing
from memberflow.etcd.stubs import rpc_pb2
from memberflow.etcd.transport import certificates
from memberflow.etcd.transport.errors import classify_error

PAGE_PARSERS = {
    name: function
    for name, function in inspect.getmembers(parsing, inspect.isfunction)
    if "page" in inspect.signature(function).parameters
}
DATE = "Thu, 01 Jan 2026 00:00:00 GMT"
SERIES = (
    "etcd_server_is_learner",
    "etcd_disk_defrag_inflight",
    "etcd_server_quota_backend_bytes",
    "etcd_debugging_mvcc_watcher_total",
    "process_start_time_seconds",
    'etcd_network_active_peers{Local="1",Remote="2"}',
    'etcd_network_peer_sent_bytes_total{To="2"}',
    'etcd_network_peer_received_bytes_total{From="2"}',
    'etcd_network_snapshot_send_failures{To="2"}',
)
ODD_NUMBERS = (b"NaN", b"+Inf", b"-Inf", b"1e999", b"-1", b"9" * 400, b"9" * 5000, b"\xff")


def metrics_with(value):
    return b"".join(b"\n%b %b\n" % (series.encode(), value) for series in SERIES)


def debug_vars_with(key, match, state):
    return json.dumps(
        {"cmdline": [state], "raft.status": {"progress": {key: {"match": match, "state": state}}}}
    ).encode()


# Random bytes rarely get past a parser's first line, so most pages have the right shape and arbitrary values.
TEXT = st.text(st.characters(exclude_categories=())) | st.sampled_from(["2", "StateProbe", "\ud800"])
JSON = st.recursive(
    st.none() | st.integers() | st.floats() | TEXT, lambda v: st.lists(v) | st.dictionaries(TEXT, v), max_leaves=3
)
PAGES = st.one_of(
    st.binary(),
    (st.binary() | st.sampled_from(ODD_NUMBERS) | st.floats().map(lambda n: b"%r" % n)).map(metrics_with),
    st.builds(debug_vars_with, TEXT, st.integers() | JSON, JSON),
    (JSON | st.lists(st.fixed_dictionaries({"id": JSON}))).map(lambda value: json.dumps(value).encode()),
)
DATES = st.just(DATE) | TEXT | st.integers().map(lambda n: f"Thu, 01 Jan {n} 00:00:00 +{n}")


def assert_fits_payload(value):
    def plain(item):
        return sorted(item) if isinstance(item, (set, frozenset)) else asdict(item)

    assert len(json.dumps(value, allow_nan=False, ensure_ascii=False, default=plain).encode()) < 100_000


@settings(deadline=None)  # a busy machine can exceed any deadline
@given(PAGES, DATES)
@example(metrics_with(b"NaN"), DATE)
@example(metrics_with(b"9" * 5000), DATE)
@example(metrics_with(b"1"), f"Thu, 01 Jan {10**30} 00:00:00 GMT")
@example(debug_vars_with("2", 1, "\ud800"), DATE)
@example(debug_vars_with("\ud800", 1, "StateProbe"), DATE)
@example(json.dumps([{"id": n} for n in range(50_000)]).encode(), DATE)
@example(
    json.dumps({"raft.status": {"progress": {n: {"match": 1, "state": "StateProbe"} for n in range(9999)}}}).encode(),
    DATE,
)
def test_page_parsers_accept_any_bytes(page, date):
    assert {"read_progress", "read_quota", "read_uptime"} < PAGE_PARSERS.keys()
    arguments = {"page": page, "date": date, "member_id": "1"}
    for parser in PAGE_PARSERS.values():
        assert_fits_payload(parser(*(arguments[name] for name in inspect.signature(parser).parameters)))


@pytest.mark.parametrize(("text", "quota"), [(b"2.147483648e+09", 2**31), (b"4096", 4096), (b"-1", -1), (b"NaN", 0)])
def test_quota_is_unknown_unless_it_is_a_size(text, quota):
    assert parsing.read_quota(metrics_with(text)) == quota


@settings(deadline=None)  # a busy machine can exceed any deadline
@given(st.binary())
@example(rpc_pb2.MemberListResponse(members=[rpc_pb2.Member(ID=0)]).SerializeToString())
@example(rpc_pb2.StatusResponse(errors=[f"memberID:{'9' * 5000} alarm:NOSPACE"]).SerializeToString())
def test_grpc_parsers_accept_any_bytes(data):
    """gRPC reports a message that does not decode as a failed request."""
    with suppress(DecodeError):
        assert_fits_payload(parsing.read_status(rpc_pb2.StatusResponse.FromString(data)))
    with suppress(DecodeError):
        assert_fits_payload(parsing.read_members(rpc_pb2.MemberListResponse.FromString(data)))
    assert_fits_payload(str(classify_error(grpc.StatusCode.UNKNOWN, data.decode(errors="replace"), "http://a:1")))


@settings(deadline=None)  # a busy machine can exceed any deadline
@given(TEXT | st.integers().map(hex))
def test_cluster_id_is_valid_or_rejected(header):
    try:
        cluster_id = parsing.read_cluster_id(header)
    except ValueError:
        return
    assert 0 <= int(cluster_id, 16) < 2**64


DER = ssl.PEM_cert_to_DER_cert(trustme.CA().issue_cert("etcd.example").cert_chain_pems[0].bytes().decode())


@pytest.mark.filterwarnings("ignore")  # `cryptography` warns about some malformed parts
@settings(deadline=None)  # a busy machine can exceed any deadline
@given(st.integers(0, len(DER)), st.binary(min_size=1, max_size=4))
@example(DER.index(b"\xa0\x03\x02\x01\x02") + 4, b"\x09")  # the version
@example(DER.index(b"etcd.example") - 2, b"\xa3")  # the type of the alternative name
def test_corrupted_certificate_is_described_or_rejected(offset, patch):
    if certificate := certificates.read_certificate(DER[:offset] + patch + DER[offset + len(patch) :]):
        describers = (certificates.describe_expiry, certificates.describe_issuer, certificates.subject_alt_names)
        assert_fits_payload([describe(certificate) for describe in describers])
