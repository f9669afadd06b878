"""How member and cluster IDs are written. This imports nothing slow, because `exec` needs it at every restart."""

from __future__ import annotations


def normalize_hex_id(text: str) -> str:
    """Spell a member or cluster ID as etcdctl does: lowercase, without `0x` or padding. This does not validate it."""
    return text.lower().removeprefix("0x").lstrip("0")


def format_cluster_id_setting(cluster_id: str) -> str:
    """Format the `cluster_id` setting of the clusters file as a line of TOML."""
    return f'cluster_id = "{cluster_id}"'
