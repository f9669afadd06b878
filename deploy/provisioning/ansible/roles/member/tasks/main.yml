# Check the host before changing the cluster. If writing the member env failed later, a learner would be left behind.
- name: Check the directory for the member env file
  ansible.builtin.stat:
    path: "{{ member_env_file | dirname }}"
  become: true
  register: member_env_dir
  when: member_state == "present"

- name: Assert that the directory exists
  ansible.builtin.assert:
    that: member_env_dir.stat.exists
    fail_msg: "Directory {{ member_env_file | dirname }} does not exist on {{ inventory_hostname }}. Install etcd first, or set member_env_file."
    quiet: true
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

- name: Write the member env file
  ansible.builtin.copy:
    dest: "{{ member_env_file }}"
    mode: "0644"
    content: |
      {% for key, value in member_change.member_env | dictsort %}
      {{ key }}={{ value | quote }}
      {% endfor %}
  become: true
  register: member_env_written
  when: member_change.member_env is defined

- name: Start etcd
  ansible.builtin.systemd_service:
    name: "{{ member_service }}"
    enabled: true
    state: "{{ member_env_written is changed | ternary('restarted', 'started') }}"
    daemon_reload: true
  become: true
  when: member_change.member_env is defined

- name: Wait for the member to be promoted
  memberflow.etcd.member:
    cluster: "{{ member_cluster }}"
    name: "{{ member_name }}"
    peer_urls: "{{ member_peer_urls }}"
    replaces: "{{ member_replaces }}"
    clients_updated: "{{ member_clients_updated }}"
  delegate_to: "{{ member_runner }}"
  become: false
  when: member_change.member_env is defined
