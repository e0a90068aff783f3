# Example Prometheus alerting rules for zenmesh. Adjust the thresholds to your agents.
# To test your changes, run: promtool test rules alerts_test.yml
groups:
  - name: zenmesh-tasks
    rules:
      - alert: ZenmeshTasksWaitTooLong
        expr: zenmesh_task_oldest_wait_seconds > 300
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: A task has been waiting for a {{ $labels.type }} agent for {{ $value | humanizeDuration }}.
          description: >-
            On {{ $labels.instance }}, run
            `zenmesh task list --waiting-for agent --min-wait 5m{{ if eq $labels.shared "true" }} --shared{{ end }}`,
            and then `zenmesh task show ID` to see why.

      - alert: ZenmeshStepIsHanging
        expr: zenmesh_task_open_oldest_seconds{waiting_for="step"} > 600
        labels:
          severity: critical
        annotations:
          summary: A step of a {{ $labels.type }} task has been running for {{ $value | humanizeDuration }}.
          description: >-
            On {{ $labels.instance }}, run
            `zenmesh task list --waiting-for step --min-wait 10m{{ if eq $labels.shared "true" }} --shared{{ end }}`,
            which names the step.

      # A task briefly waits for an agent before each try, so one sample is not enough.
      - alert: ZenmeshRetriesKeepFailing
        expr: max_over_time(zenmesh_task_open_oldest_seconds{waiting_for="retry"}[3m]) > 600
        labels:
          severity: critical
        annotations:
          summary: A {{ $labels.type }} task or one of its steps has been failing for {{ $value | humanizeDuration }}.
          description: >-
            On {{ $labels.instance }}, run
            `zenmesh task list --waiting-for retry --min-wait 10m{{ if eq $labels.shared "true" }} --shared{{ end }}`,
            and then `zenmesh task show ID` to see the error.

      - alert: ZenmeshQuestionIsUnanswered
        expr: zenmesh_task_open_oldest_seconds{waiting_for="answer"} > 4 * 3600
        labels:
          severity: warning
        annotations:
          summary: A {{ $labels.type }} task has been waiting for an answer for {{ $value | humanizeDuration }}.
          description: >-
            On {{ $labels.instance }}, run
            `zenmesh task list --waiting-for answer --min-wait 4h{{ if eq $labels.shared "true" }} --shared{{ end }}`,
            and then `zenmesh task show ID` to see the question.

      - alert: ZenmeshSessionIsBlocked
        expr: zenmesh_task_open_oldest_seconds{waiting_for="session"} > 600
        labels:
          severity: warning
        annotations:
          summary: A {{ $labels.type }} task has been waiting for its turn in a session for {{ $value | humanizeDuration }}.
          description: >-
            On {{ $labels.instance }}, run
            `zenmesh task list --waiting-for session --min-wait 10m{{ if eq $labels.shared "true" }} --shared{{ end }}`,
            which names the task that blocks the session.

      - alert: ZenmeshBacklogIsLarge
        expr: sum by (type) (zenmesh_task_backlog) > 1000
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} tasks are waiting for a {{ $labels.type }} agent."
          description: Add agents, or raise the pool's concurrency. A queue is limited to 10,000 tasks.

      - alert: ZenmeshTasksAreFailing
        expr: |
          sum by (type, shared) (rate(zenmesh_task_outcomes_total{outcome="failed"}[10m]))
            / sum by (type, shared) (rate(zenmesh_task_outcomes_total{outcome=~"done|failed"}[10m])) > 0.1
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value | humanizePercentage }} of {{ $labels.type }} tasks are failing."
          description: >-
            Run `zenmesh task list --state FAILED{{ if eq $labels.shared "true" }} --shared{{ end }}` to see the errors.

      - alert: ZenmeshTasksAreSlow
        expr: histogram_quantile(0.95, sum by (type, le) (rate(zenmesh_task_run_seconds_bucket[10m]))) > 300
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: More than 5% of {{ $labels.type }} attempts run for over 5 minutes.

  - name: zenmesh-nodes
    rules:
      - alert: ZenmeshWorkersAreDown
        expr: zenmesh_workers_failing > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: The {{ $labels.type }} workers on {{ $labels.instance }} cannot accept tasks.
          description: Run `zenmesh agents` on that machine to see the error.

      - alert: ZenmeshWorkersAreCrashing
        expr: increase(zenmesh_worker_failures_total[15m]) > 3
        labels:
          severity: warning
        annotations:
          summary: The {{ $labels.type }} workers on {{ $labels.instance }} are crashing repeatedly.

      - alert: ZenmeshArchiveIsFilling
        expr: zenmesh_task_archive_fill_ratio > 0.8
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The task archive on {{ $labels.instance }} is {{ $value | humanizePercentage }} full.
          description: >-
            Raise limits.task_archive_mib, or remove old tasks with
            `zenmesh task rm --older-than 30d{{ if eq $labels.shared "true" }} --shared{{ end }}`.

      - alert: ZenmeshHasNoQuorum
        expr: zenmesh_node_quorate == 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} cannot reach enough voters."

      - alert: ZenmeshHasNoEligibleBackup
        expr: zenmesh_node_backups > 0 and zenmesh_node_backups_eligible == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: No backup could take over for the swarm of {{ $labels.instance }}.
          description: >-
            Run `zenmesh backup list` on the queen. If the queen is permanently lost, `zenmesh recover --new-term`
            on a backup forces a takeover, and loses the changes that the backup has not received.

      - alert: ZenmeshNodeIsDown
        expr: up{job="zenmesh"} == 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} does not respond, so its tasks and workers are not monitored."
