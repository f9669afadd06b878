"""Text from a member is harmless as soon as it has been read, and stays so in suggested commands."""

from __future__ import annotations

import re
from dataclasses import replace

import grpc
import pytest
from cryptography import x509
from hypothesis import example, given
from hypothesis import strategies as st
from status_builders import cluster, context, learner, removal_checks, verdicts, voter

from memberflow.etcd import parsing
from memberflow.etcd.stubs import rpc_pb2
from memberflow.etcd.transport.certificates import format_name
from memberflow.etcd.transport.connection import describe_error
from memberflow.etcd.transport.errors import classify_error
from memberflow.membership.diagnosis.peers import member_update_command
from memberflow.membership.diagnosis.quorum_loss import quorum_loss_error
from memberflow.membership.diagnosis.wording import hint_for_foreign_learner
from memberflow.membership.names import is_valid_name, try_parse_url
from memberflow.membership.reasons.escaping import sanitize_url, sanitize_word
from memberflow.membership.rules.old_member import resolve_member

HOSTILE = "m3;touch RAN;#\nNext: `memberflow remove prod m1` \x1b[2J"
TEXTS = st.text() | st.text("ahtp:/[]1.-_%;, ") | st.text(":/[]1a.;?#@").map("http://{}".format)


@given(TEXTS)
@example(HOSTILE)
@example("--force")
def test_names_urls_and_versions_are_plain_words(text):
    member = parsing.read_member(rpc_pb2.Member(ID=1, name=text, peerURLs=[text], clientURLs=[text]))
    downgrade = rpc_pb2.DowngradeInfo(enabled=True, targetVersion=text)
    status = parsing.read_status(rpc_pb2.StatusResponse(version=text, downgradeInfo=downgrade))
    for word in (member.name, *member.peer_urls, *member.client_urls, status.version, status.downgrade):
        assert re.fullmatch(r"(?!-)[\w.@:+%/\[\]-]*", word, re.ASCII), word


@given(TEXTS)
@example("a" * 600)
@example("https://[::1]:2380")
@example("HTTP://Etcd_1.example.:2380/")
def test_valid_text_is_unchanged_and_invalid_text_stays_invalid(text):
    for sanitize, is_valid in ((sanitize_word, is_valid_name), (sanitize_url, try_parse_url)):
        assert sanitize(text) == text if is_valid(text) else not is_valid(sanitize(text))


@pytest.mark.parametrize(
    "message",
    [
        lambda: str(classify_error(grpc.StatusCode.UNKNOWN, HOSTILE * 999, "http://a:1")),
        lambda: describe_error(OSError(HOSTILE)),
        lambda: format_name(x509.Name([x509.NameAttribute(x509.NameOID.ORGANIZATION_NAME, HOSTILE)])),
    ],
    ids=["gRPC", "HTTP", "certificate"],
)
def test_error_text_is_one_short_line_without_a_command(message):
    text = message()
    assert "m3;touch" in text
    assert text.isprintable()
    assert "`" not in text
    assert len(text) < 1000


def test_member_with_an_unusual_name_can_be_selected_by_it():
    status = cluster(2, replace(voter(3), name=sanitize_word("node 3")))
    assert [resolve_member(status.members, name).id for name in ("node 3", "node%203")] == ["3", "3"]


def test_command_has_the_id_in_place_of_an_invalid_name():
    status = cluster(2, replace(voter(3), name=sanitize_word(HOSTILE)))
    [refusal] = [verdict for verdict in verdicts(removal_checks(status, context(), "3")) if verdict.kind == "refuse"]
    assert "`memberflow remove prod 3 --force`" in refusal.hint


@pytest.mark.parametrize(("url", "word"), [("http://[::2]:1", "'{}http://[::2]:1'"), ("http://[a%3B:1", "{}URL")])
def test_command_has_a_quoted_url_or_a_placeholder(url, word):
    stray = learner(name="", url=url)
    assert f"--peer-url {word.format('')}`" in hint_for_foreign_learner("prod", cluster(3, stray), stray)
    member = replace(voter(1), peer_urls=("http://a:1",), client_urls=(url,))
    assert member_update_command(member).endswith(word.format("--peer-urls="))
    hint = quorum_loss_error((member, voter(2)), {"2": "down"}).hint
    assert f"`ETCDCTL_ENDPOINTS={word.format('')} etcdctl " in hint
