"""
The hint of a change that had already ended.

It may advise wiping the new member. If another tool has since added a member on that machine, as a second
`kubeadm join` does, that would destroy a voter, and could cost the quorum.
"""

from __future__ import annotations

import asyncio
import re

from temporalio.client import Client
from temporalio.service import RPCError

from memberflow.client.errors import CommandError
from memberflow.client.inspect import probe
from memberflow.client.runs import read_requested_peer_urls
from memberflow.membership.diagnosis.later_member import find_later_member, hint_for_later_member
from memberflow.membership.reasons.failures import TIMEOUTS
from memberflow.payloads.outcomes import Outcome
from memberflow.settings import Settings

# In seconds.
_CHECK_TIMEOUT = 10.0
# Only the wording reveals this advice: whether a failure code comes with it depends on facts that the outcome lacks.
_WIPE_ADVICE = re.compile(r"(delete|empty) its data directory|an empty data directory")
# The hint of a timeout ends with the command that repeats the change.
_FINAL_COMMAND = re.compile(r"`memberflow (join|replace) [^`]+`$")


def advises_wiping(hint: str | None) -> bool:
    """Return whether a hint advises deleting or emptying a member's data directory."""
    return _WIPE_ADVICE.search(hint or "") is not None


def with_conditional_hint(outcome: Outcome) -> Outcome:
    """Return the outcome with a condition before any advice to wipe a member. This does not check the cluster."""
    if not advises_wiping(outcome.hint):
        return outcome
    member = outcome.member or "the new member"  # an apply names none
    hint = f"if {member} has joined since, leave its data alone. Otherwise, {outcome.hint}"
    return outcome.model_copy(update={"hint": hint})


async def with_checked_hint(client: Client, settings: Settings, outcome: Outcome, timeout: float) -> Outcome:
    """
    Return the outcome without its advice to wipe the new member, if a later member has taken that one's place.

    The status check takes at most `timeout` seconds, and never more than ten. If it fails or finds another cluster, the
    advice becomes conditional, as it always does for an apply. Other hints are returned unchanged, without a check.
    """
    if not advises_wiping(outcome.hint) or not outcome.member:
        return with_conditional_hint(outcome)
    change = client.get_workflow_handle(outcome.workflow_id, run_id=outcome.run_id)
    try:
        async with asyncio.timeout(min(timeout, _CHECK_TIMEOUT)):
            peer_urls = await read_requested_peer_urls(client, change)
            result = await probe(client, settings, outcome.cluster, peer_urls)
    except (TimeoutError, CommandError, RPCError):
        return with_conditional_hint(outcome)
    if result.status is None or result.status.cluster_id != outcome.cluster_id:
        return with_conditional_hint(outcome)

    own_ids = {outcome.member_id, *outcome.leaving.values()}
    later_member = find_later_member(result.status, outcome.member, result.listed_peer_urls, own_ids)
    if later_member is None:
        return outcome
    hint = hint_for_later_member(later_member)
    if outcome.failure in TIMEOUTS and (command := _FINAL_COMMAND.search(outcome.hint or "")):
        hint += f": {command[0]}"
    return outcome.model_copy(update={"hint": hint})
