"""Explains a cluster without a quorum, from the list that one voter keeps for itself."""

from __future__ import annotations

from collections.abc import Mapping

from memberflow.membership.errors import ClusterUnreachable
from memberflow.membership.model import Member, build_member_env
from memberflow.membership.verdicts import quorum


def quorum_loss_error(members: tuple[Member, ...], silent: Mapping[str, str]) -> ClusterUnreachable | None:
    """
    The error, with its next step. None where enough voters answer, as during an election.

    `members`: a list that is not linearizable, so it may be old: it explains, and is no evidence. `silent`: why members
    do not answer, by their IDs.
    """
    voters = [m for m in members if not m.is_learner]
    away = [m for m in voters if m.id in silent]
    new, there, needed = [m for m in away if not m.name], len(voters) - len(away), quorum(len(voters))
    if there >= needed:
        return None
    told = f"this worker reaches no quorum: of {len(voters)} voters {there} {'answers' if there == 1 else 'answer'}"
    if new and there + len(new) >= needed:
        url = ", ".join(new[0].peer_urls)
        error = ClusterUnreachable(f"{told}. The member at {url} was added as a voter, and never started")
        values = " ".join(f"{key}={value}" for key, value in build_member_env(members, new[0].id, "NAME").env().items())
        error.hint = f"start etcd there with these values, and the quorum is back: {values}"
        return error
    error = ClusterUnreachable(f"{told}. {'; '.join(f'{m.label}: {silent[m.id]}' for m in away)}")
    lives = next((m for m in voters if m.id not in silent and m.client_urls), None)
    first = "look on the machines of these voters: they may run, out of this worker's reach. If they are down,"
    error.hint = f"{first} start them again, with their data. If that is lost, restore a snapshot"
    if lives:
        save = f"`etcdctl --endpoints={lives.client_urls[0]} snapshot save etcd.db`"
        error.hint = (
            f"{first} start them again, with their data. If that is lost, {lives.name} lives and has the data. Save it "
            f"now with {save}. The runbook says how a cluster starts from it"
        )
    return error
