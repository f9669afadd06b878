# Restarts etcd on one host at a time, and only if `memberflow ok-to-stop` allows it.
#
# It uses `member_cluster`, `member_name`, `member_service` and `member_runner` as the role does, and these variables:
#   member_stop_timeout       How long to wait until a host may be stopped, and for the final check (default: 10m).
#   member_assume_connected   Whether to pass --assume-connected (default: false).
#   member_maintenance_tasks  Absolute path of a task file to run while etcd is stopped, such as an upgrade or a reboot.
#                             If a task fails, etcd stays stopped.
- name: Restart the etcd members one at a time
  hosts: etcd
  # A failed or unreachable host ends the rollout. Do not set any_errors_fatal: it continues past an unreachable host.
  serial: 1
  gather_facts: false
  tasks:
    - name: Wait until the member may be stopped
      ansible.builtin.command:
        argv: "{{ member_command + member_options }}"
      vars:
        member_command:
          - memberflow
          - ok-to-stop
          - "{{ member_cluster }}"
          - "{{ member_name | default(inventory_hostname) }}"
          - "--timeout={{ member_stop_timeout | default('10m') }}"
        member_options: "{{ ['--assume-connected'] if member_assume_connected | default(false) | bool else [] }}"
      delegate_to: "{{ member_runner | default('localhost') }}"
      become: false
      changed_when: false
      check_mode: false

    # This must block. Otherwise the next host's check could count this member just before it goes down.
    - name: Stop etcd
      ansible.builtin.systemd_service:
        name: "{{ member_service | default('etcd.service') }}"
        state: stopped
      become: true

    - name: Run the maintenance tasks
      ansible.builtin.include_tasks: "{{ member_maintenance_tasks }}"
      when: member_maintenance_tasks is defined

    - name: Start etcd
      ansible.builtin.systemd_service:
        name: "{{ member_service | default('etcd.service') }}"
        state: started
        daemon_reload: true
        no_block: true
      become: true

# Every host runs the check, because --limit may leave out any of them, and they may belong to different clusters.
- name: Verify the end of the rollout
  hosts: etcd
  gather_facts: false
  tasks:
    - name: Wait until every voter is healthy
      ansible.builtin.command:
        argv: "{{ member_command + member_options }}"
      vars:
        member_command:
          - memberflow
          - status
          - "{{ member_cluster }}"
          - --check
          - "--timeout={{ member_stop_timeout | default('10m') }}"
        member_options: "{{ ['--assume-connected'] if member_assume_connected | default(false) | bool else [] }}"
      delegate_to: "{{ member_runner | default('localhost') }}"
      become: false
      changed_when: false
      check_mode: false
