# Name of the member. `member_cluster` and `member_peer_urls` have no default and must be set.
member_name: "{{ inventory_hostname }}"
# `present` makes the host a voter in the cluster; `absent` removes it.
member_state: present
# Hex ID of the old member that this host replaces. The old member is removed in the same change.
member_replaces: "{{ omit }}"
# Confirms that etcd's clients have this host's endpoint. Required if it replaces the only voter, on another host.
member_clients_updated: false
# The host's etcd unit. Its ExecStart must be prefixed with `memberflow exec CLUSTER --`, as in the cloud-init example.
member_service: etcd.service
# Host on which `memberflow` runs. It needs a Temporal profile, or TEMPORAL_ADDRESS in its environment.
member_runner: localhost
