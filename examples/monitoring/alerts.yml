# Example Prometheus alerting rules for zenmesh. Adjust the thresholds to your agents.
# To test your changes, run: promtool test rules alerts_test.yml
groups:
  - name: zenmesh-tasks
    rules:
      - alert: ZenmeshTasksWaitTooLong
        expr: max by (type) (zenmesh_task_oldest_wait_seconds) > 300
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: A task has been waiting for a {{ $labels.type }} agent for {{ $value | humanizeDuration }}.
          description: Run `zenmesh task list --state QUEUED` to see why.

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
          sum by (type) (rate(zenmesh_task_outcomes_total{outcome="failed"}[10m]))
            / sum by (type) (rate(zenmesh_task_outcomes_total{outcome=~"done|failed"}[10m])) > 0.1
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value | humanizePercentage }} of {{ $labels.type }} tasks are failing."
          description: Run `zenmesh task list --state FAILED` to see the errors.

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

      - alert: ZenmeshHasNoQuorum
        expr: zenmesh_node_quorate == 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} cannot reach enough voters."

      - alert: ZenmeshNodeIsDown
        expr: up{job="zenmesh"} == 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} does not respond, so its tasks and workers are not monitored."
