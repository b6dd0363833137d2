# Alerts for Prometheus. docs/operating/monitoring.md says what each one means and what to do.
# The job of distrilock's targets has to be called "distrilock".
groups:
  - name: distrilock
    rules:
      - alert: DistrilockDown
        expr: up{job="distrilock"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: distrilockd on {{ $labels.instance }} does not answer

      - alert: DistrilockStorageNotReady
        expr: distrilock_storage_ready == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: the daemon on {{ $labels.instance }} cannot create files in its lock directory

      # The problems that these two leave out have alerts of their own.
      - alert: DistrilockGrantsNothing
        expr: distrilock_problem{impact!="degraded",problem!~"storage|descriptors|draining|all_paused"} == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: the daemon on {{ $labels.instance }} grants no locks ({{ $labels.problem }})

      - alert: DistrilockDegraded
        expr: distrilock_problem{impact="degraded",problem!~"host_clash|sessions_full|certificate_expiry"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: the daemon on {{ $labels.instance }} has lost a safeguard ({{ $labels.problem }})

      - alert: DistrilockCertificateExpires
        # A daemon of release 0.7 has only the first metric.
        expr: >-
          distrilock_certificate_expiry_timestamp_seconds - time() < 30 * 86400
          unless distrilock_certificate_renewal_timestamp_seconds > time()
        labels: {severity: warning}
        annotations:
          summary: the certificate of the {{ $labels.role }} {{ $labels.name }} needs renewal, says the daemon on {{ $labels.instance }}

      - alert: DistrilockMarginLow
        expr: distrilock_storage_margin_seconds < distrilock_storage_lease_seconds / 3
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: the file server of {{ $labels.instance }} is silent, and its locks are certain for {{ $value | humanizeDuration }} only

      - alert: DistrilockLocksLost
        expr: increase(distrilock_locks_lost_total[5m]) > 0 or increase(distrilock_lock_files_deleted_total[5m]) > 0
        labels: {severity: critical}
        annotations:
          summary: locks were lost on {{ $labels.instance }} while they were held

      - alert: DistrilockHostsClash
        expr: increase(distrilock_client_clashes_total[10m]) > 0
        labels: {severity: critical}
        annotations:
          summary: another host uses the name of {{ $labels.instance }} on the NFS server, and each wipes the other's locks

      - alert: DistrilockStorageFailures
        expr: increase(distrilock_refusals_total{error="storage"}[5m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: the daemon on {{ $labels.instance }} refuses requests because its storage fails

      - alert: DistrilockDescriptorsLow
        expr: distrilock_descriptors > 0.8 * distrilock_descriptors_max or increase(distrilock_descriptor_shortages_total[5m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: the daemon on {{ $labels.instance }} runs out of file descriptors

      - alert: DistrilockSessionsFull
        expr: sum by (instance, job) (distrilock_sessions) > on (instance, job) 0.9 * distrilock_sessions_max
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: the daemon on {{ $labels.instance }} has nearly as many sessions as it may

      # Hosts that stand by for a service wait on purpose: docs/operating/monitoring.md says how to
      # leave them out.
      - alert: DistrilockLongWait
        expr: distrilock_oldest_wait_seconds > 3600
        labels: {severity: warning}
        annotations:
          summary: a request on {{ $labels.instance }} has waited for its lock for {{ $value | humanizeDuration }}

      # Services hold their locks for as long as they run: docs/operating/monitoring.md says how to
      # leave them out.
      - alert: DistrilockLongHold
        expr: distrilock_oldest_hold_seconds > 86400
        labels: {severity: warning}
        annotations:
          summary: a lock on {{ $labels.instance }} has been held for {{ $value | humanizeDuration }}

      - alert: DistrilockLongTurns
        expr: increase(distrilock_long_turns_total[15m]) > 5
        labels: {severity: warning}
        annotations:
          summary: sessions on {{ $labels.instance }} keep others waiting

      - alert: DistrilockDraining
        expr: distrilock_draining == 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: the daemon on {{ $labels.instance }} has granted nothing new for an hour, since somebody drains it

      # Every daemon reports every pause. One that has an end is not forgotten.
      - alert: DistrilockPauseForgotten
        expr: >-
          time() - min by (job, lock, member) (distrilock_pause_start_timestamp_seconds) > 86400
          unless on (job, lock, member) distrilock_pause_end_timestamp_seconds
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ with $labels.member }}{{ . }} of {{ end }}{{ $labels.lock }} has been paused for
            {{ $value | humanizeDuration }}, and the pause has no end

      # Every daemon reports every scheduled job. One that rests for longer than its period says so
      # with --late-after.
      - alert: DistrilockJobLate
        expr: max by (job, lock) (distrilock_job_state{state="late"})
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: no host has started the job {{ $labels.lock }} in time

      # The range bridges the moments in which a frequent job runs again, only to fail again.
      - alert: DistrilockJobFailed
        expr: max by (job, lock) (max_over_time(distrilock_job_state{state="failed"}[3m]))
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: the latest run of the job {{ $labels.lock }} has failed, or was cut off

      - alert: DistrilockJobHangs
        expr: max by (job, lock) (distrilock_job_state{state="hung"})
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: the job {{ $labels.lock }} is still running, and its next run is overdue

      # The next run ends the states above, perhaps before their alerts fire. This one lasts for as
      # long as `last-run --check` reports the failure or the gap.
      - alert: DistrilockJobIncident
        expr: time() - max by (job, lock, kind) (distrilock_job_incident_timestamp_seconds) < 25 * 3600
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ if eq $labels.kind "gap" }}the job {{ $labels.lock }} became late{{ else }}a run of the job
            {{ $labels.lock }} failed{{ end }} {{ $value | humanizeDuration }} ago

      - alert: DistrilockJobsUnknown
        expr: distrilock_jobs_readable == 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: the daemon on {{ $labels.instance }} cannot tell whether all scheduled jobs have run
