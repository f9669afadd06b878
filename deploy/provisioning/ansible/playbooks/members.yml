# One host at a time: a join holds the cluster lock until its member has started, so the next host's join waits for that.
- name: Manage etcd cluster membership
  hosts: etcd
  serial: 1
  gather_facts: false
  roles: [memberflow.etcd.member]
