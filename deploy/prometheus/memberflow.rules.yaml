# Alerting rules for memberflow. Each `runbook_url` is relative to the repository root; the copy of this file that is
# attached to a release has absolute URLs.
# Every worker exports the per-cluster gauges, so the rules aggregate them by cluster.
groups:
  - name: memberflow
    rules:
      - alert: MemberflowNoWorker
        # This covers the workflow task queue. If other sites use their own task queues, copy this alert for each of them.
        expr: absent(memberflow_ready{task_queue="memberflow"} == 1)
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: No memberflow worker is ready
          description: Changes are stalled on all clusters, and new changes are refused. Start a worker, or check the worker logs.
          runbook_url: docs/runbook.md#memberflownoworker

      - alert: MemberflowWorkerNotReady
        expr: memberflow_ready == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Worker {{ $labels.instance }} is not ready"
          description: The worker cannot reach Temporal, or Temporal does not list it as a poller. Check its /readyz endpoint for the reason.
          runbook_url: docs/runbook.md#memberflowworkernotready

      - alert: MemberflowLearnerTooLong
        expr: max by (cluster) (memberflow_learner_age_seconds) > 3600
        labels: {severity: warning}
        annotations:
          summary: "Cluster {{ $labels.cluster }} has had a learner for {{ $value | humanizeDuration }}"
          description: A join is not making progress, or a learner was left behind. No other member can join until it is promoted or removed.
          runbook_url: docs/runbook.md#memberflowlearnertoolong

      - alert: MemberflowChangeHeld
        expr: max by (cluster) (memberflow_open_changes{state="held"}) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "A change to cluster {{ $labels.cluster }} is waiting for approval"
          description: Approve it with `memberflow resume`, or cancel it with `memberflow cancel`.
          runbook_url: docs/runbook.md#memberflowchangeheld

      - alert: MemberflowChangesQueued
        expr: max by (cluster) (memberflow_open_changes{state="queued"}) > 5
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} changes are queued for cluster {{ $labels.cluster }}"
          description: "Run `memberflow status {{ $labels.cluster }}` to see which change holds the cluster lock and what it is waiting for."
          runbook_url: docs/runbook.md#memberflowchangesqueued

      - alert: MemberflowLockStalled
        # Keep the threshold above the policy's start_timeout, which is a normal wait, and below its change_timeout.
        expr: max by (cluster) (memberflow_lock_idle_seconds) > 900
        labels: {severity: warning}
        annotations:
          summary: "The change holding the lock on cluster {{ $labels.cluster }} has made no progress for {{ $value | humanizeDuration }}"
          description: "It is not waiting for approval, and it blocks all queued changes. Run `memberflow status {{ $labels.cluster }}` to see what it is waiting for."
          runbook_url: docs/runbook.md#memberflowlockstalled

      - alert: MemberflowChangeFailed
        # increase() misses the first failure of each kind, because its series appears with the value 1. So this adds up
        # what each minute of the last hour has contributed, which is the first of these that applies:
        #   1. the whole value, if the worker was scraped a minute earlier and did not have the series;
        #   2. the growth since the previous sample, even if scrapes were missed in between;
        #   3. the whole value, if there is no previous sample or the counter was reset.
        # The dashboard's panels "per hour" count in the same way.
        expr: |-
          sum_over_time(sum by (cluster, operation, failure) (
            (memberflow_changes_total{outcome=~"failed|rolled-back"} unless memberflow_changes_total offset 1m
              and on (job, instance) memberflow_ready offset 1m)
            or (memberflow_changes_total - last_over_time(memberflow_changes_total{outcome=~"failed|rolled-back"}[1d] offset 1m) >= 0)
            or memberflow_changes_total{outcome=~"failed|rolled-back"}
          )[1h:1m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "A {{ $labels.operation }} operation on cluster {{ $labels.cluster }} failed with {{ $labels.failure }}"
          description: "Run `memberflow changes {{ $labels.cluster }}` to see the reason."
          runbook_url: docs/runbook.md#memberflowchangefailed

      - alert: MemberflowClusterUnreadable
        expr: max by (cluster) (memberflow_cluster_readable) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "No worker can read the member list of cluster {{ $labels.cluster }}"
          description: The cluster has lost quorum, or there is a problem with the network, certificates or endpoints. Run `memberflow doctor` to diagnose it.
          runbook_url: docs/runbook.md#memberflowclusterunreadable

      - alert: MemberflowCertificateExpires
        expr: min by (cluster, file) (memberflow_certificate_days_left) < 14
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The {{ $labels.file }} file for cluster {{ $labels.cluster }} expires in {{ $value | humanize }} days"
          description: Workers cannot connect to the cluster once the certificate has expired. Renew it; workers reload the file automatically.
          runbook_url: docs/runbook.md#memberflowcertificateexpires
