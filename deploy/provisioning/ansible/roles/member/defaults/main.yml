# Name of the member. `member_cluster` and `member_peer_urls` have no default and must be set.
member_name: "{{ inventory_hostname }}"
# `present` makes the host a voter in the cluster; `absent` removes it.
member_state: present
# Hex ID of the old member that this host replaces. The old member is removed in the same change.
member_replaces: "{{ omit }}"
# Confirms that etcd's clients have this host's endpoint. Required if it replaces the only voter, on another host.
member_clients_updated: false
# Where to write the member env, the ETCD_* variables for the member's first start. The etcd unit must load this file
# (EnvironmentFile=/etc/etcd/join.env). It must also set TimeoutStartSec=infinity, or systemd kills the new member after
# 90s, possibly in the middle of a large snapshot transfer.
member_env_file: /etc/etcd/join.env
member_service: etcd.service
# Host on which `memberflow` runs. TEMPORAL_ADDRESS must be set in its environment.
member_runner: localhost
