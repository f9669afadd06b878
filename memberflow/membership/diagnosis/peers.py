"""Which members cannot reach each other, and what to do about it."""

from __future__ import annotations

from dataclasses import replace
from itertools import combinations

from memberflow.membership.model.status import ClusterStatus, Member
from memberflow.membership.model.verdicts import Warn
from memberflow.membership.names import host_port_of, try_parse_url
from memberflow.membership.reasons.codes import Code
from memberflow.membership.reasons.commands import format_etcdctl
from memberflow.membership.reasons.lists import join_words


def peer_connectivity_warnings(status: ClusterStatus) -> tuple[Warn, ...]:
    """Return a warning for each pair of partitioned members, and for each member that its peers cannot dial."""
    running = sorted(filter(status.is_running, status.members), key=lambda m: (m.name, m.id))
    pairs = combinations(running, 2)
    warnings = [_warn_partitioned(status, a, b) for a, b in pairs if status.are_partitioned(a.id, b.id)]
    for member in running:
        peers = [
            peer
            for peer in running
            if status.cannot_dial(peer.id, member.id) and not status.are_partitioned(peer.id, member.id)
        ]
        if peers:
            from_all_peers = status.is_undialable(member.id)
            warnings.append(_warn_unreachable_peer_url(member, peers, from_all_peers=from_all_peers))
    return tuple(warnings)


def describe_disconnected_peers(status: ClusterStatus) -> tuple[str, ...]:
    """Return each peer connectivity problem together with its remedy, for use in the message of a wait or refusal."""
    return tuple(f"{warning.message} ({warning.hint})" for warning in peer_connectivity_warnings(status))


def _warn_partitioned(status: ClusterStatus, first: Member, second: Member) -> Warn:
    """Warn about a partition. One that neither end reports was inferred from a member's silence toward the leader."""
    if not (status.cannot_dial(first.id, second.id) or status.cannot_dial(second.id, first.id)):
        silent = second if first.id == status.leader else first
        message = f"the leader receives nothing from {silent.label}, but neither reports a broken connection"
        return Warn(message, "check whether its disk hangs, and then the network", code=Code.PEERS_DISCONNECTED)
    addresses = [host_port_of(m.peer_urls[0]) or (m.peer_urls[0], 0) for m in (first, second)]
    hosts = " and ".join(dict.fromkeys(host for host, _ in addresses))
    ports = " and ".join(dict.fromkeys(str(port) for _, port in addresses))
    return Warn(
        f"{first.name_or_id} and {second.name_or_id} cannot reach each other",
        f"open port {ports} between {hosts} in both directions",
        code=Code.PEERS_DISCONNECTED,
    )


def _warn_unreachable_peer_url(member: Member, peers: list[Member], *, from_all_peers: bool) -> Warn:
    """Warn about a member that `peers` cannot dial. It appears healthy, because it dials them itself."""
    peer_names = join_words(peer.name_or_id for peer in peers)
    message = f"{peer_names} cannot reach {member.name_or_id} at its peer URL {member.peer_urls[0]}"
    check_dns = advise_on_name_resolution(member.peer_urls[0], peer_names)
    if not from_all_peers:
        return Warn(message, f"open that port to {peer_names}{check_dns}", code=Code.PEERS_DISCONNECTED)
    # MemberUpdate would turn a learner into a voter, but only in the member lists (etcd#21694).
    move = "remove it and join it again" if member.is_learner else f"run `{member_update_command(member)}`"
    hint = f"open that port, and check its --listen-peer-urls{check_dns}. If the member's address has changed, {move}"
    return Warn(message, hint, code=Code.PEERS_DISCONNECTED)


def advise_on_name_resolution(peer_url: str, peers: str) -> str:
    """Return a clause to append to the advice for `peers` that cannot dial a URL. Empty if it has an IP address."""
    address = try_parse_url(peer_url)
    return f"; also check that {peers} can resolve {address.host}" if address and not address.ip else ""


def member_update_command(voter: Member) -> str:
    """Return the command that tells the cluster a voter's new peer URL, with a placeholder if that is unknown."""
    return format_etcdctl("member", "update", voter.id, f"--peer-urls={_guess_peer_url(voter) or 'URL'}")


def _guess_peer_url(member: Member) -> str | None:
    """Infer a moved member's new peer URL from its client URLs. Return None unless they all have one new host."""
    peer = try_parse_url(member.peer_urls[0])
    if peer is None:
        return None
    clients = filter(None, map(try_parse_url, member.client_urls))
    hosts = {client.host for client in clients if not client.is_loopback and not client.is_unspecified}
    if len(hosts) != 1 or peer.host in hosts:
        return None
    return str(replace(peer, host=hosts.pop()))
