# Alerts on memberflow's workers. `runbook_url` is a section of the runbook in this repository. In the file of a
# release it is a whole address.
# Gauges of the same cluster come from every worker, so rules take their maximum.
groups:
  - name: memberflow
    rules:
      - alert: MemberflowNoWorker
        # The queue of the workflows. Other sites have queues of their own: copy this alert for each.
        expr: absent(memberflow_ready{task_queue="memberflow"} == 1)
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: No worker is ready
          description: Changes of every cluster stand still, and new ones are refused. Start a worker, or look at the log of one.
          runbook_url: docs/runbook.md#it-waits

      - alert: MemberflowWorkerNotReady
        expr: memberflow_ready == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The worker {{ $labels.instance }} is not ready"
          description: Temporal does not answer it, or has not seen it poll. Its /readyz says why.
          runbook_url: docs/runbook.md#it-waits

      - alert: MemberflowLearnerTooLong
        expr: max by (cluster) (memberflow_learner_age_seconds) > 3600
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster }} has had a learner for {{ $value | humanizeDuration }}"
          description: A join does not get on, or a learner was left behind. No other member can join meanwhile.
          runbook_url: docs/runbook.md#it-waits

      - alert: MemberflowChangeHeld
        expr: max by (cluster) (memberflow_open_changes{state="held"}) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "A change of {{ $labels.cluster }} is held"
          description: It waits for a person. Let it go on with `memberflow resume`, or end it with `memberflow cancel`.
          runbook_url: docs/runbook.md#to-steer-it

      - alert: MemberflowChangesQueued
        expr: max by (cluster) (memberflow_open_changes{state="waiting"}) > 5
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} changes of {{ $labels.cluster }} wait in line"
          description: "`memberflow status {{ $labels.cluster }}` shows which change has the turn, and what it waits for."
          runbook_url: docs/runbook.md#a-join-blocks-an-urgent-change

      - alert: MemberflowLockStalled
        expr: max by (cluster) (memberflow_lock_idle_seconds) > 900
        labels: {severity: warning}
        annotations:
          summary: "The change that has the turn of {{ $labels.cluster }} has not moved for {{ $value | humanizeDuration }}"
          description: It is not held. The changes behind it wait, too.
          runbook_url: docs/runbook.md#it-waits

      - alert: MemberflowChangeFailed
        # A counter appears with its first change, so there is no increase from 0 to see.
        expr: >-
          sum by (cluster, operation, failure) (
          increase(memberflow_changes_total{outcome=~"failed|rolled-back"}[1h]) > 0
          or memberflow_changes_total{outcome=~"failed|rolled-back"}
          unless memberflow_changes_total{outcome=~"failed|rolled-back"} offset 1h)
        labels: {severity: warning}
        annotations:
          summary: "A {{ $labels.operation }} of {{ $labels.cluster }} failed: {{ $labels.failure }}"
          description: "`memberflow changes {{ $labels.cluster }}` shows the reason."
          runbook_url: docs/runbook.md#it-failed

      - alert: MemberflowClusterUnreadable
        expr: max by (cluster) (memberflow_cluster_readable) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "No worker can read the members of {{ $labels.cluster }}"
          description: Its quorum is gone, or the network, the certificates or the endpoints are wrong. `memberflow doctor` says which.
          runbook_url: docs/runbook.md#a-member-is-dead

      - alert: MemberflowCertificateExpires
        expr: min by (cluster, file) (memberflow_certificate_days_left) < 14
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The {{ $labels.file }} of {{ $labels.cluster }} expires in {{ $value | humanize }} days"
          description: Without it, no worker can look at the cluster. Workers read a renewed file by themselves.
          runbook_url: docs/runbook.md#rare-cases
