# Prometheus alert rules for a service that uses tasklock. The manual's page "Monitoring" says what to do about each alert.
# Replace the names nightly-report, billing and outbox with your own, or delete their rules: they fire while their metric is absent.
groups:
  - name: tasklock
    rules:
      - alert: LockLost
        expr: sum by (job, reason) (increase(tasklock_lease_losses_total{reason!="shut_down"}[10m])) > 0
        annotations:
          summary: "{{ $labels.job }} has lost a lock ({{ $labels.reason }})"

      - alert: Deadlock
        expr: sum by (job) (increase(tasklock_deadlocks_total[10m])) > 0
        annotations:
          summary: "Tasks of {{ $labels.job }} wait for each other in a deadlock"

      # A try that finds the lock held does not count as a failure.
      - alert: AcquisitionsFail
        expr: |
          sum by (job) (rate(tasklock_acquire_duration_seconds_count{error_type=~"timeout|backend"}[5m]))
            / sum by (job) (rate(tasklock_acquire_duration_seconds_count[5m])) > 0.05
        for: 10m
        annotations:
          summary: "More than 5% of the acquisitions of {{ $labels.job }} time out, or fail at the store"

      # Acquisitions that were cancelled after more than 1 s, for example by a timeout layer. Needs a histogram bucket of 1 s.
      # Calls that stopped waiting because another process had done their job are subtracted.
      - alert: CallersGiveUp
        expr: |
          (
            sum by (job) (rate(tasklock_acquire_duration_seconds_count{error_type="cancelled"}[5m]))
            - sum by (job) (rate(tasklock_acquire_duration_seconds_bucket{error_type="cancelled", le=~"1|1.0"}[5m]))
            - sum by (job) (rate(tasklock_job_calls_total{outcome="done"}[5m]) or 0 * tasklock_acquire_active)
          ) / sum by (job) (rate(tasklock_acquire_duration_seconds_count[5m])) > 0.05
        for: 10m
        annotations:
          summary: "More than 5% of the acquisitions of {{ $labels.job }} are cancelled after waiting for over 1 s"

      # Copy this rule for each job. Set the limit to its period plus its longest run. The range of 7 days covers restarts.
      - alert: JobOverdue
        expr: |
          time() - max(max_over_time(tasklock_job_last_done_seconds{name="nightly-report"}[7d])) > 26 * 3600
            or absent_over_time(tasklock_job_last_done_seconds{name="nightly-report"}[7d])
        annotations:
          summary: "The job nightly-report has not succeeded for 26 hours"

      # Copy this rule for each leader election. Keep `for` longer than the ttl.
      - alert: NobodyLeads
        expr: absent(tasklock_leader_status{name="billing"} == 1)
        for: 2m
        annotations:
          summary: "The election billing has no leader"

      # Copy this rule for each set of shards, and replace 16 with its count.
      - alert: ShardsWithoutOwner
        expr: sum(tasklock_shards_owned{name="outbox"}) < 16 or absent(tasklock_shards_owned{name="outbox"})
        for: 2m
        annotations:
          summary: "Some shards of outbox have no owner"

      - alert: ShardWorkFails
        expr: sum by (job, name) (increase(tasklock_shards_failures_total[20m])) > 0
        for: 30m
        annotations:
          summary: "The work on a shard of {{ $labels.name }} keeps failing in {{ $labels.job }}"
