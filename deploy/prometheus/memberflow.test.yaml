# Unit tests for the alerting rules. Run them with: promtool test rules memberflow.test.yaml
rule_files: [memberflow.rules.yaml]
evaluation_interval: 1m

tests:
  - name: no worker is ready
    interval: 1m
    input_series:
      - {series: 'memberflow_ready{task_queue="memberflow", instance="a"}', values: "1x10 0x10"}
    alert_rule_test:
      - {eval_time: 10m, alertname: MemberflowNoWorker, exp_alerts: []}
      - {eval_time: 14m, alertname: MemberflowNoWorker, exp_alerts: []}
      - eval_time: 16m
        alertname: MemberflowNoWorker
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: No memberflow worker is ready
              description: Changes are stalled on all clusters, and new changes are refused. Start a worker, or check the worker logs.
              runbook_url: docs/runbook.md#memberflownoworker

  - name: one of two workers is not ready
    interval: 1m
    input_series:
      - {series: 'memberflow_ready{task_queue="memberflow", instance="a"}', values: "1x20"}
      - {series: 'memberflow_ready{task_queue="memberflow", instance="b"}', values: "0x20"}
    alert_rule_test:
      - {eval_time: 15m, alertname: MemberflowNoWorker, exp_alerts: []}
      - {eval_time: 9m, alertname: MemberflowWorkerNotReady, exp_alerts: []}
      - eval_time: 11m
        alertname: MemberflowWorkerNotReady
        exp_alerts:
          - exp_labels: {severity: warning, instance: b, task_queue: memberflow}
            exp_annotations:
              summary: Worker b is not ready
              description: The worker cannot reach Temporal, or Temporal does not list it as a poller. Check its /readyz endpoint for the reason.
              runbook_url: docs/runbook.md#memberflowworkernotready

  - name: a long-lived learner fires the alert even if workers report different ages
    interval: 1m
    input_series:
      - {series: 'memberflow_learner_age_seconds{cluster="prod", instance="a"}', values: "0+60x90"}
      - {series: 'memberflow_learner_age_seconds{cluster="prod", instance="b"}', values: "0x90"}
    alert_rule_test:
      - {eval_time: 60m, alertname: MemberflowLearnerTooLong, exp_alerts: []}
      - eval_time: 62m
        alertname: MemberflowLearnerTooLong
        exp_alerts:
          - exp_labels: {severity: warning, cluster: prod}
            exp_annotations:
              summary: Cluster prod has had a learner for 1h 2m 0s
              description: A join is not making progress, or a learner was left behind. No other member can join until it is promoted or removed.
              runbook_url: docs/runbook.md#memberflowlearnertoolong

  - name: a change is waiting for approval while others are queued behind it
    interval: 1m
    input_series:
      - {series: 'memberflow_open_changes{cluster="prod", state="held"}', values: "1x60"}
      - {series: 'memberflow_open_changes{cluster="prod", state="queued"}', values: "6x60"}
      - {series: 'memberflow_open_changes{cluster="prod", state="running"}', values: "0x60"}
      - {series: 'memberflow_lock_idle_seconds{cluster="prod"}', values: "0x60"}
    alert_rule_test:
      - {eval_time: 29m, alertname: MemberflowChangeHeld, exp_alerts: []}
      - {eval_time: 60m, alertname: MemberflowLockStalled, exp_alerts: []}
      - eval_time: 31m
        alertname: MemberflowChangeHeld
        exp_alerts:
          - exp_labels: {severity: warning, cluster: prod}
            exp_annotations:
              summary: A change to cluster prod is waiting for approval
              description: Approve it with `memberflow resume`, or cancel it with `memberflow cancel`.
              runbook_url: docs/runbook.md#memberflowchangeheld
      - {eval_time: 14m, alertname: MemberflowChangesQueued, exp_alerts: []}
      - eval_time: 16m
        alertname: MemberflowChangesQueued
        exp_alerts:
          - exp_labels: {severity: warning, cluster: prod}
            exp_annotations:
              summary: 6 changes are queued for cluster prod
              description: Run `memberflow status prod` to see which change holds the cluster lock and what it is waiting for.
              runbook_url: docs/runbook.md#memberflowchangesqueued

  - name: the lock holder makes no progress
    interval: 1m
    input_series:
      - {series: 'memberflow_lock_idle_seconds{cluster="prod"}', values: "0+60x30"}
    alert_rule_test:
      - {eval_time: 15m, alertname: MemberflowLockStalled, exp_alerts: []}
      - eval_time: 16m
        alertname: MemberflowLockStalled
        exp_alerts:
          - exp_labels: {severity: warning, cluster: prod}
            exp_annotations:
              summary: The change holding the lock on cluster prod has made no progress for 16m 0s
              description: It is not waiting for approval, and it blocks all queued changes. Run `memberflow status prod` to see what it is waiting for.
              runbook_url: docs/runbook.md#memberflowlockstalled

  - name: the first failure of a type fires the alert, but refusals and successes do not
    interval: 1m
    input_series:
      - {series: 'memberflow_changes_total{cluster="prod", operation="join", outcome="rolled-back", failure="StartTimeout"}', values: "_x30 1x200"}
      - {series: 'memberflow_changes_total{cluster="prod", operation="join", outcome="promoted", failure=""}', values: "_x30 1x200"}
      - {series: 'memberflow_changes_total{cluster="prod", operation="remove", outcome="refused", failure="TooFewVoters"}', values: "_x30 1x200"}
    alert_rule_test:
      - {eval_time: 29m, alertname: MemberflowChangeFailed, exp_alerts: []}
      - {eval_time: 120m, alertname: MemberflowChangeFailed, exp_alerts: []}
      - eval_time: 40m
        alertname: MemberflowChangeFailed
        exp_alerts:
          - exp_labels: {severity: warning, cluster: prod, operation: join, failure: StartTimeout}
            exp_annotations:
              summary: A join operation on cluster prod failed with StartTimeout
              description: Run `memberflow changes prod` to see the reason.
              runbook_url: docs/runbook.md#memberflowchangefailed

  - name: a repeated failure of the same type fires the alert again
    interval: 1m
    input_series:
      - {series: 'memberflow_changes_total{cluster="prod", operation="join", outcome="failed", failure="StallTimeout"}', values: "1x180 2x200"}
    alert_rule_test:
      - {eval_time: 179m, alertname: MemberflowChangeFailed, exp_alerts: []}
      - {eval_time: 260m, alertname: MemberflowChangeFailed, exp_alerts: []}
      - eval_time: 190m
        alertname: MemberflowChangeFailed
        exp_alerts:
          - exp_labels: {severity: warning, cluster: prod, operation: join, failure: StallTimeout}
            exp_annotations:
              summary: A join operation on cluster prod failed with StallTimeout
              description: Run `memberflow changes prod` to see the reason.
              runbook_url: docs/runbook.md#memberflowchangefailed

  - name: a cluster is unreadable only if no worker can read it
    interval: 1m
    input_series:
      - {series: 'memberflow_cluster_readable{cluster="prod", instance="a"}', values: "0x20"}
      - {series: 'memberflow_cluster_readable{cluster="prod", instance="b"}', values: "1x20"}
      - {series: 'memberflow_cluster_readable{cluster="staging", instance="a"}', values: "0x20"}
    alert_rule_test:
      - eval_time: 10m
        alertname: MemberflowClusterUnreadable
        exp_alerts:
          - exp_labels: {severity: warning, cluster: staging}
            exp_annotations:
              summary: No worker can read the member list of cluster staging
              description: The cluster has lost quorum, or there is a problem with the network, certificates or endpoints. Run `memberflow doctor` to diagnose it.
              runbook_url: docs/runbook.md#memberflowclusterunreadable

  - name: a certificate is about to expire
    interval: 1m
    input_series:
      - {series: 'memberflow_certificate_days_left{cluster="prod", file="cert"}', values: "14x60 13x120"}
      - {series: 'memberflow_certificate_days_left{cluster="prod", file="ca"}', values: "300x180"}
    alert_rule_test:
      - {eval_time: 100m, alertname: MemberflowCertificateExpires, exp_alerts: []}
      - eval_time: 130m
        alertname: MemberflowCertificateExpires
        exp_alerts:
          - exp_labels: {severity: warning, cluster: prod, file: cert}
            exp_annotations:
              summary: The cert file for cluster prod expires in 13 days
              description: Workers cannot connect to the cluster once the certificate has expired. Renew it; workers reload the file automatically.
              runbook_url: docs/runbook.md#memberflowcertificateexpires
