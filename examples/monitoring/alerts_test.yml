rule_files:
  - alerts.yml

tests:
  - name: a task that nobody runs
    interval: 1m
    input_series:
      - series: zenmesh_task_oldest_wait_seconds{instance="a", type="billing", shared="false"}
        values: 0+60x20
      - series: zenmesh_task_oldest_wait_seconds{instance="a", type="triage", shared="false"}
        values: 20x20
    alert_rule_test:
      - {alertname: ZenmeshTasksWaitTooLong, eval_time: 5m}
      - alertname: ZenmeshTasksWaitTooLong
        eval_time: 10m
        exp_alerts:
          - exp_labels: {instance: a, type: billing, shared: "false", severity: critical}
            exp_annotations:
              summary: A task has been waiting for a billing agent for 10m 0s.
              description: >-
                On a, run `zenmesh task list --waiting-for agent --min-wait 5m`,
                and then `zenmesh task show ID` to see why.

  - name: a step hangs, and a long sleep is harmless
    interval: 1m
    input_series:
      - series: zenmesh_task_open_oldest_seconds{instance="a", type="billing", shared="true", waiting_for="step"}
        values: 0+60x20
      - series: zenmesh_task_open_oldest_seconds{instance="a", type="billing", shared="true", waiting_for="sleep"}
        values: 86400+60x20
    alert_rule_test:
      - {alertname: ZenmeshStepIsHanging, eval_time: 10m}
      - alertname: ZenmeshStepIsHanging
        eval_time: 11m
        exp_alerts:
          - exp_labels: {instance: a, type: billing, shared: "true", waiting_for: step, severity: critical}
            exp_annotations:
              summary: A step of a billing task has been running for 11m 0s.
              description: >-
                On a, run `zenmesh task list --waiting-for step --min-wait 10m --shared`,
                which names the step.

  - name: a step keeps failing, and the last sample was taken between two tries
    interval: 1m
    input_series:
      - series: zenmesh_task_open_oldest_seconds{instance="a", type="billing", shared="false", waiting_for="retry"}
        values: 0+60x11 0
    alert_rule_test:
      - {alertname: ZenmeshRetriesKeepFailing, eval_time: 10m}
      - alertname: ZenmeshRetriesKeepFailing
        eval_time: 12m
        exp_alerts:
          - exp_labels: {instance: a, type: billing, shared: "false", waiting_for: retry, severity: critical}
            exp_annotations:
              summary: A billing task or one of its steps has been failing for 11m 0s.
              description: >-
                On a, run `zenmesh task list --waiting-for retry --min-wait 10m`,
                and then `zenmesh task show ID` to see the error.

  - name: an approval is forgotten
    interval: 1m
    input_series:
      - series: zenmesh_task_open_oldest_seconds{instance="a", type="billing", shared="true", waiting_for="answer"}
        values: 0+60x300
    alert_rule_test:
      - {alertname: ZenmeshQuestionIsUnanswered, eval_time: 4h}
      - alertname: ZenmeshQuestionIsUnanswered
        eval_time: 5h
        exp_alerts:
          - exp_labels: {instance: a, type: billing, shared: "true", waiting_for: answer, severity: warning}
            exp_annotations:
              summary: A billing task has been waiting for an answer for 5h 0m 0s.
              description: >-
                On a, run `zenmesh task list --waiting-for answer --min-wait 4h --shared`,
                and then `zenmesh task show ID` to see the question.

  - name: a turn blocks its session
    interval: 1m
    input_series:
      - series: zenmesh_task_open_oldest_seconds{instance="a", type="billing", shared="true", waiting_for="session"}
        values: 0+60x20
    alert_rule_test:
      - {alertname: ZenmeshSessionIsBlocked, eval_time: 10m}
      - alertname: ZenmeshSessionIsBlocked
        eval_time: 11m
        exp_alerts:
          - exp_labels: {instance: a, type: billing, shared: "true", waiting_for: session, severity: warning}
            exp_annotations:
              summary: A billing task has been waiting for its turn in a session for 11m 0s.
              description: >-
                On a, run `zenmesh task list --waiting-for session --min-wait 10m --shared`,
                which names the task that blocks the session.

  - name: the shared archive fills
    interval: 1m
    input_series:
      - series: zenmesh_task_archive_fill_ratio{instance="a", shared="true"}
        values: 0.7x4 0.85x10
      - series: zenmesh_task_archive_fill_ratio{instance="a", shared="false"}
        values: 0.7x15
    alert_rule_test:
      - {alertname: ZenmeshArchiveIsFilling, eval_time: 9m}
      - alertname: ZenmeshArchiveIsFilling
        eval_time: 11m
        exp_alerts:
          - exp_labels: {instance: a, shared: "true", severity: warning}
            exp_annotations:
              summary: The task archive on a is 85% full.
              description: >-
                Raise limits.task_archive_mib, or remove old tasks with
                `zenmesh task rm --older-than 30d --shared`.

  - name: the backlogs of all nodes add up
    interval: 1m
    input_series:
      - series: zenmesh_task_backlog{instance="a", type="billing", shared="true"}
        values: 600x20
      - series: zenmesh_task_backlog{instance="b", type="billing", shared="false"}
        values: 600x20
    alert_rule_test:
      - {alertname: ZenmeshBacklogIsLarge, eval_time: 5m}
      - alertname: ZenmeshBacklogIsLarge
        eval_time: 11m
        exp_alerts:
          - exp_labels: {type: billing, severity: warning}
            exp_annotations:
              summary: 1200 tasks are waiting for a billing agent.
              description: Add agents, or raise the pool's concurrency. A queue is limited to 10,000 tasks.

  - name: a bad release fails a fifth of the tasks, and cancellations do not count
    interval: 1m
    input_series:
      - series: zenmesh_task_outcomes_total{instance="a", type="billing", shared="true", outcome="done"}
        values: 0+80x30
      - series: zenmesh_task_outcomes_total{instance="a", type="billing", shared="true", outcome="failed"}
        values: 0+20x30
      - series: zenmesh_task_outcomes_total{instance="a", type="billing", shared="true", outcome="cancelled"}
        values: 0+500x30
      - series: zenmesh_task_outcomes_total{instance="a", type="triage", outcome="done"}
        values: 0+99x30
      - series: zenmesh_task_outcomes_total{instance="a", type="triage", outcome="failed"}
        values: 0+1x30
    alert_rule_test:
      - alertname: ZenmeshTasksAreFailing
        eval_time: 20m
        exp_alerts:
          - exp_labels: {type: billing, shared: "true", severity: critical}
            exp_annotations:
              summary: 20% of billing tasks are failing.
              description: Run `zenmesh task list --state FAILED --shared` to see the errors.

  - name: half of the attempts are slow
    interval: 1m
    input_series:
      - series: zenmesh_task_run_seconds_bucket{instance="a", type="billing", le="300.0"}
        values: 0+5x30
      - series: zenmesh_task_run_seconds_bucket{instance="a", type="billing", le="900.0"}
        values: 0+10x30
      - series: zenmesh_task_run_seconds_bucket{instance="a", type="billing", le="+Inf"}
        values: 0+10x30
    alert_rule_test:
      - alertname: ZenmeshTasksAreSlow
        eval_time: 25m
        exp_alerts:
          - exp_labels: {type: billing, severity: warning}
            exp_annotations:
              summary: More than 5% of billing attempts run for over 5 minutes.

  - name: one worker cannot start, and another has crashed once
    interval: 1m
    input_series:
      - series: zenmesh_workers_failing{instance="a", type="billing"}
        values: 1x20
      - series: zenmesh_worker_failures_total{instance="a", type="billing"}
        values: 0+2x20
      - series: zenmesh_workers_failing{instance="b", type="billing"}
        values: 0x8 1 0x10
      - series: zenmesh_worker_failures_total{instance="b", type="billing"}
        values: 0x8 1x11
    alert_rule_test:
      - alertname: ZenmeshWorkersAreDown
        eval_time: 9m
        exp_alerts:
          - exp_labels: {instance: a, type: billing, severity: critical}
            exp_annotations:
              summary: The billing workers on a cannot accept tasks.
              description: Run `zenmesh agents` on that machine to see the error.
      - alertname: ZenmeshWorkersAreCrashing
        eval_time: 10m
        exp_alerts:
          - exp_labels: {instance: a, type: billing, severity: warning}
            exp_annotations:
              summary: The billing workers on a are crashing repeatedly.

  - name: one of two voters is down
    interval: 1m
    input_series:
      - series: zenmesh_node_quorate{instance="a"}
        values: 1 0x10
      - series: up{job="zenmesh", instance="b"}
        values: 1 0x10
    alert_rule_test:
      - alertname: ZenmeshHasNoQuorum
        eval_time: 5m
        exp_alerts:
          - exp_labels: {instance: a, severity: critical}
            exp_annotations:
              summary: a cannot reach enough voters.
      - alertname: ZenmeshNodeIsDown
        eval_time: 5m
        exp_alerts:
          - exp_labels: {job: zenmesh, instance: b, severity: critical}
            exp_annotations:
              summary: b does not respond, so its tasks and workers are not monitored.

  - name: one swarm's backup is down, and another swarm has no backup
    interval: 1m
    input_series:
      - series: zenmesh_node_backups{instance="a"}
        values: 1x10
      - series: zenmesh_node_backups_eligible{instance="a"}
        values: 1 0x9
      - series: zenmesh_node_backups{instance="b"}
        values: 0x10
      - series: zenmesh_node_backups_eligible{instance="b"}
        values: 0x10
    alert_rule_test:
      - alertname: ZenmeshHasNoEligibleBackup
        eval_time: 8m
        exp_alerts:
          - exp_labels: {instance: a, severity: warning}
            exp_annotations:
              summary: No backup could take over for the swarm of a.
              description: >-
                Run `zenmesh backup list` on the queen. If the queen is permanently lost, `zenmesh recover --new-term`
                on a backup forces a takeover, and loses the changes that the backup has not received.
