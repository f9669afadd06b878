# Check the host before changing the cluster. Without memberflow, an etcd that has no data would found its own cluster.
- name: Read the etcd unit
  ansible.builtin.systemd_service:
    name: "{{ member_service }}"
    daemon_reload: true
  become: true
  register: member_unit
  when: member_state == "present"

- name: Check that the etcd unit uses memberflow exec
  ansible.builtin.assert:
    that: "'memberflow exec' in member_unit.status.ExecStart | default('')"
    quiet: true
    fail_msg: >-
      {{ member_service }} does not start etcd through `memberflow exec`, which this role requires.
      Prefix its ExecStart with `memberflow exec {{ member_cluster }} --` (see memberflow's docs/exec.md),
      or use the memberflow.etcd.member module instead of the role (see docs/provisioning.md).
      If etcd's unit has another name, set `member_service`.
  when: member_state == "present"

- name: Add or remove the member
  memberflow.etcd.member:
    cluster: "{{ member_cluster }}"
    name: "{{ member_name }}"
    state: "{{ member_state }}"
    peer_urls: "{{ member_peer_urls | default(omit) }}"
    replaces: "{{ member_replaces }}"
    clients_updated: "{{ member_clients_updated }}"
    until: added
  delegate_to: "{{ member_runner }}"
  become: false
  register: member_change

- name: Start etcd
  ansible.builtin.systemd_service:
    name: "{{ member_service }}"
    enabled: true
    state: started
    no_block: true
  become: true
  when: member_state == "present"

# A host that has lost its data is first reported as an unhealthy voter, until `memberflow exec` has replaced it.
- name: Wait until the member is a healthy voter
  memberflow.etcd.member:
    cluster: "{{ member_cluster }}"
    name: "{{ member_name }}"
    peer_urls: "{{ member_peer_urls }}"
    # Repeating a replacement that an earlier run has completed would conflict with the one that `exec` may start.
    replaces: "{{ member_replaces if member_change is changed else omit }}"
    clients_updated: "{{ member_clients_updated }}"
  delegate_to: "{{ member_runner }}"
  become: false
  register: member_voter
  until: member_voter.output.outcome | default('') != "already-voter"
  retries: 4
  when: member_state == "present" and not ansible_check_mode
