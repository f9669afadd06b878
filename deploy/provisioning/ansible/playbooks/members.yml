- name: Manage etcd cluster membership
  hosts: etcd
  gather_facts: false
  roles: [memberflow.etcd.member]
