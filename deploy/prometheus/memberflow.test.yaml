# promtool test rules memberflow.test.yaml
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
              summary: No worker is ready
              description: Changes of every cluster stand still, and new ones are refused. Start a worker, or look at the log of one.
              runbook_url: docs/runbook.md#it-waits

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
              summary: The worker b is not ready
              description: Temporal does not answer it, or has not seen it poll. Its /readyz says why.
              runbook_url: docs/runbook.md#it-waits

  - name: a learner that stays, seen for longer by one worker than by the other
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
              summary: prod has had a learner for 1h 2m 0s
              description: A join does not get on, or a learner was left behind. No other member can join meanwhile.
              runbook_url: docs/runbook.md#it-waits

  - name: a change that is held, and a line behind it
    interval: 1m
    input_series:
      - {series: 'memberflow_open_changes{cluster="prod", state="held"}', values: "1x60"}
      - {series: 'memberflow_open_changes{cluster="prod", state="waiting"}', values: "6x60"}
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
              summary: A change of prod is held
              description: It waits for a person. Let it go on with `memberflow resume`, or end it with `memberflow cancel`.
              runbook_url: docs/runbook.md#to-steer-it
      - {eval_time: 14m, alertname: MemberflowChangesQueued, exp_alerts: []}
      - eval_time: 16m
        alertname: MemberflowChangesQueued
        exp_alerts:
          - exp_labels: {severity: warning, cluster: prod}
            exp_annotations:
              summary: 6 changes of prod wait in line
              description: "`memberflow status prod` shows which change has the turn, and what it waits for."
              runbook_url: docs/runbook.md#a-join-blocks-an-urgent-change

  - name: a turn without progress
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
              summary: The change that has the turn of prod has not moved for 16m 0s
              description: It is not held. The changes behind it wait, too.
              runbook_url: docs/runbook.md#it-waits

  - name: the first failure of a kind, and no alert for refusals and successes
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
              summary: "A join of prod failed: StartTimeout"
              description: "`memberflow changes prod` shows the reason."
              runbook_url: docs/runbook.md#it-failed

  - name: another failure of a kind
    interval: 1m
    input_series:
      - {series: 'memberflow_changes_total{cluster="prod", operation="join", outcome="failed", failure="LearnerStalled"}', values: "1x180 2x200"}
    alert_rule_test:
      - {eval_time: 179m, alertname: MemberflowChangeFailed, exp_alerts: []}
      - {eval_time: 260m, alertname: MemberflowChangeFailed, exp_alerts: []}
      - eval_time: 190m
        alertname: MemberflowChangeFailed
        exp_alerts:
          - exp_labels: {severity: warning, cluster: prod, operation: join, failure: LearnerStalled}
            exp_annotations:
              summary: "A join of prod failed: LearnerStalled"
              description: "`memberflow changes prod` shows the reason."
              runbook_url: docs/runbook.md#it-failed

  - name: a cluster that one worker reads, and one that none reads
    interval: 1m
    input_series:
      - {series: 'memberflow_cluster_readable{cluster="prod", instance="a"}', values: "0x20"}
      - {series: 'memberflow_cluster_readable{cluster="prod", instance="b"}', values: "1x20"}
      - {series: 'memberflow_cluster_readable{cluster="away", instance="a"}', values: "0x20"}
    alert_rule_test:
      - eval_time: 10m
        alertname: MemberflowClusterUnreadable
        exp_alerts:
          - exp_labels: {severity: warning, cluster: away}
            exp_annotations:
              summary: No worker can read the members of away
              description: Its quorum is gone, or the network, the certificates or the endpoints are wrong. `memberflow doctor` says which.
              runbook_url: docs/runbook.md#a-member-is-dead

  - name: a certificate that expires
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
              summary: The cert of prod expires in 13 days
              description: Without it, no worker can look at the cluster. Workers read a renewed file by themselves.
              runbook_url: docs/runbook.md#rare-cases
