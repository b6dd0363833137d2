# Series as a daemon would have them, and the alerts that follow: `promtool test rules`. The test
# puts the path of the rules here.
rule_files: ["RULES"]
evaluation_interval: 15s
tests:
  - name: nothing is wrong
    interval: 15s
    input_series:
      - {series: 'up{job="distrilock", instance="db1"}', values: "1x40"}
      - {series: 'distrilock_storage_ready{job="distrilock", instance="db1"}', values: "1x40"}
      - {series: 'distrilock_locks_lost_total{job="distrilock", instance="db1"}', values: "3x40"}
      - {series: 'distrilock_storage_margin_seconds{job="distrilock", instance="db1"}', values: "55x40"}
      - {series: 'distrilock_storage_lease_seconds{job="distrilock", instance="db1"}', values: "90x40"}
      - {series: 'distrilock_sessions{job="distrilock", instance="db1", dialect="v1", transport="tcp"}', values: "80x40"}
      - {series: 'distrilock_sessions_max{job="distrilock", instance="db1"}', values: "100x40"}
    alert_rule_test:
      - {eval_time: 9m, alertname: DistrilockDown}
      - {eval_time: 9m, alertname: DistrilockStorageNotReady}
      - {eval_time: 9m, alertname: DistrilockLocksLost}
      - {eval_time: 9m, alertname: DistrilockMarginLow}
      - {eval_time: 9m, alertname: DistrilockSessionsFull}
  - name: a lock is lost
    interval: 15s
    input_series:
      - {series: 'distrilock_locks_lost_total{instance="db1"}', values: "0x8 1x20"}
    alert_rule_test:
      - {eval_time: 1m, alertname: DistrilockLocksLost}
      - eval_time: 3m
        alertname: DistrilockLocksLost
        exp_alerts:
          - exp_labels: {severity: critical, instance: db1}
            exp_annotations: {summary: locks were lost on db1 while they were held}
  - name: a file server is silent, and then everything is
    interval: 15s
    input_series:
      - {series: 'distrilock_storage_margin_seconds{instance="db1"}', values: "55x4 40 25 10 0x20"}
      - {series: 'distrilock_storage_lease_seconds{instance="db1"}', values: "90x40"}
      - {series: 'distrilock_storage_ready{instance="db1"}', values: "1x4 0x30"}
    alert_rule_test:
      - {eval_time: 1m, alertname: DistrilockMarginLow}
      - eval_time: 3m
        alertname: DistrilockMarginLow
        exp_alerts:
          - exp_labels: {severity: critical, instance: db1}
            exp_annotations: {summary: "the file server of db1 is silent, and its locks are certain for 0s only"}
      - eval_time: 3m
        alertname: DistrilockStorageNotReady
        exp_alerts:
          - exp_labels: {severity: critical, instance: db1}
            exp_annotations: {summary: the daemon on db1 cannot create files in its lock directory}
  - name: sessions of all kinds together are too many
    interval: 1m
    input_series:
      - {series: 'distrilock_sessions{job="distrilock", instance="db1", dialect="v1", transport="tcp"}', values: "50x20"}
      - {series: 'distrilock_sessions{job="distrilock", instance="db1", dialect="v1", transport="unix"}', values: "45x20"}
      - {series: 'distrilock_sessions_max{job="distrilock", instance="db1"}', values: "100x20"}
    alert_rule_test:
      - eval_time: 10m
        alertname: DistrilockSessionsFull
        exp_alerts:
          - exp_labels: {severity: warning, instance: db1, job: distrilock}
            exp_annotations: {summary: the daemon on db1 has nearly as many sessions as it may}
  - name: a daemon is down
    interval: 15s
    input_series:
      - {series: 'up{job="distrilock", instance="db1"}', values: "1x4 0x20"}
    alert_rule_test:
      - {eval_time: 3m, alertname: DistrilockDown}
      - eval_time: 5m
        alertname: DistrilockDown
        exp_alerts:
          - exp_labels: {severity: critical, instance: db1, job: distrilock}
            exp_annotations: {summary: distrilockd on db1 does not answer}
  - name: two hosts have one name
    interval: 15s
    input_series:
      - {series: 'distrilock_client_clashes_total{instance="db1"}', values: "0x8 1x20"}
    alert_rule_test:
      - {eval_time: 1m, alertname: DistrilockHostsClash}
      - eval_time: 3m
        alertname: DistrilockHostsClash
        exp_alerts:
          - exp_labels: {severity: critical, instance: db1}
            exp_annotations: {summary: "another host uses the name of db1 on the NFS server, and each wipes the other's locks"}
  - name: requests are refused as storage, again and again
    interval: 15s
    input_series:
      - {series: 'distrilock_refusals_total{instance="db1", error="storage"}', values: "0+1x40"}
      - {series: 'distrilock_refusals_total{instance="db1", error="busy"}', values: "0+9x40"}
    alert_rule_test:
      - {eval_time: 3m, alertname: DistrilockStorageFailures}
      - eval_time: 8m
        alertname: DistrilockStorageFailures
        exp_alerts:
          - exp_labels: {severity: warning, instance: db1, error: storage}
            exp_annotations: {summary: the daemon on db1 refuses requests because its storage fails}
  - name: descriptors run out
    interval: 15s
    input_series:
      - {series: 'distrilock_descriptors{instance="db1"}', values: "900x40"}
      - {series: 'distrilock_descriptors_max{instance="db1"}', values: "1000x40"}
    alert_rule_test:
      - {eval_time: 3m, alertname: DistrilockDescriptorsLow}
      - eval_time: 8m
        alertname: DistrilockDescriptorsLow
        exp_alerts:
          - exp_labels: {severity: warning, instance: db1}
            exp_annotations: {summary: the daemon on db1 runs out of file descriptors}
  - name: one request waits for an hour, and others are granted
    interval: 1m
    input_series:
      - {series: 'distrilock_oldest_wait_seconds{instance="db1"}', values: "3540+60x5"}
      - {series: 'distrilock_wait_seconds_count{instance="db1"}', values: "0+99x5"}
    alert_rule_test:
      - {eval_time: 1m, alertname: DistrilockLongWait}
      - eval_time: 2m
        alertname: DistrilockLongWait
        exp_alerts:
          - exp_labels: {severity: warning, instance: db1}
            exp_annotations: {summary: a request on db1 has waited for its lock for 1h 1m 0s}
  - name: a lock is held for more than a day
    interval: 1m
    input_series:
      - {series: 'distrilock_oldest_hold_seconds{instance="db1"}', values: "86340+60x5"}
    alert_rule_test:
      - {eval_time: 1m, alertname: DistrilockLongHold}
      - eval_time: 2m
        alertname: DistrilockLongHold
        exp_alerts:
          - exp_labels: {severity: warning, instance: db1}
            exp_annotations: {summary: a lock on db1 has been held for 1d 0h 1m 0s}
  - name: turns are long every minute
    interval: 1m
    input_series:
      - {series: 'distrilock_long_turns_total{instance="db1"}', values: "0+1x20"}
    alert_rule_test:
      - {eval_time: 3m, alertname: DistrilockLongTurns}
      - eval_time: 15m
        alertname: DistrilockLongTurns
        exp_alerts:
          - exp_labels: {severity: warning, instance: db1}
            exp_annotations: {summary: sessions on db1 keep others waiting}
  - name: somebody forgets that a daemon is drained
    interval: 1m
    input_series:
      - {series: 'distrilock_draining{instance="db1"}', values: "0x4 1x90"}
    alert_rule_test:
      - {eval_time: 30m, alertname: DistrilockDraining}
      - eval_time: 70m
        alertname: DistrilockDraining
        exp_alerts:
          - exp_labels: {severity: warning, instance: db1}
            exp_annotations: {summary: "the daemon on db1 has granted nothing new for an hour, since somebody drains it"}
  - name: two daemons report pauses of a name and of a member without an end, and one with an end
    interval: 5m
    input_series:
      - {series: 'distrilock_pause_start_timestamp_seconds{instance="db1",lock="deploy.*"}', values: "0x310"}
      - {series: 'distrilock_pause_start_timestamp_seconds{instance="db2",lock="deploy.*"}', values: "0x310"}
      - {series: 'distrilock_pause_start_timestamp_seconds{instance="db1",lock="rig",member="rig3"}', values: "0x310"}
      - {series: 'distrilock_pause_start_timestamp_seconds{instance="db1",lock="rig"}', values: "0x310"}
      - {series: 'distrilock_pause_end_timestamp_seconds{instance="db1",lock="rig"}', values: "604800x310"}
    alert_rule_test:
      - {eval_time: 23h, alertname: DistrilockPauseForgotten}
      - eval_time: 25h
        alertname: DistrilockPauseForgotten
        exp_alerts:
          - exp_labels: {severity: warning, lock: "deploy.*"}
            exp_annotations: {summary: "deploy.* has been paused for 1d 1h 0m 0s, and the pause has no end"}
          - exp_labels: {severity: warning, lock: rig, member: rig3}
            exp_annotations: {summary: "rig3 of rig has been paused for 1d 1h 0m 0s, and the pause has no end"}
  - name: settings are damaged; a usual delay after a crash, a drain and a pause raise no alarm
    interval: 1m
    input_series:
      - {series: 'distrilock_problem{instance="db1",problem="settings_damaged",impact="failing"}', values: "0x4 1x5 0x5"}
      - {series: 'distrilock_problem{instance="db2",problem="crash_delay",impact="closed"}', values: "0x5 1 1 0x8"}
      - {series: 'distrilock_problem{instance="db3",problem="crash_delay",impact="closed"}', values: "0x4 1x5 0x5"}
      - {series: 'distrilock_problem{instance="db2",problem="draining",impact="closed"}', values: "1x16"}
      - {series: 'distrilock_problem{instance="db2",problem="all_paused",impact="closed"}', values: "1x16"}
    alert_rule_test:
      - {eval_time: 6m, alertname: DistrilockGrantsNothing}
      - eval_time: 7m
        alertname: DistrilockGrantsNothing
        exp_alerts:
          - exp_labels: {severity: critical, instance: db1, problem: settings_damaged, impact: failing}
            exp_annotations: {summary: the daemon on db1 grants no locks (settings_damaged)}
          - exp_labels: {severity: critical, instance: db3, problem: crash_delay, impact: closed}
            exp_annotations: {summary: the daemon on db3 grants no locks (crash_delay)}
      - {eval_time: 10m, alertname: DistrilockDegraded}
      - {eval_time: 12m, alertname: DistrilockGrantsNothing}
  - name: a certificate has 30 days and five minutes left
    interval: 1m
    input_series:
      - {series: 'distrilock_certificate_expiry_timestamp_seconds{instance="db1",role="client",name="web1"}', values: "2592300x15"}
      - {series: 'distrilock_certificate_expiry_timestamp_seconds{instance="db1",role="daemon",name="db1"}', values: "9000000x15"}
      - {series: 'distrilock_problem{instance="db1",problem="certificate_expiry",impact="degraded"}', values: "0x4 1x10"}
    alert_rule_test:
      - {eval_time: 4m, alertname: DistrilockCertificateExpires}
      - {eval_time: 12m, alertname: DistrilockDegraded}
      - eval_time: 6m
        alertname: DistrilockCertificateExpires
        exp_alerts:
          - exp_labels: {severity: warning, instance: db1, role: client, name: web1}
            exp_annotations: {summary: "the certificate of the client web1 needs renewal, says the daemon on db1"}
  - name: a certificate of one day reaches its last third
    interval: 1m
    input_series:
      - {series: 'distrilock_certificate_expiry_timestamp_seconds{instance="db1",role="client",name="web1"}', values: "29100x15"}
      - {series: 'distrilock_certificate_renewal_timestamp_seconds{instance="db1",role="client",name="web1"}', values: "300x15"}
    alert_rule_test:
      - {eval_time: 4m, alertname: DistrilockCertificateExpires}
      - eval_time: 6m
        alertname: DistrilockCertificateExpires
        exp_alerts:
          - exp_labels: {severity: warning, instance: db1, role: client, name: web1}
            exp_annotations: {summary: "the certificate of the client web1 needs renewal, says the daemon on db1"}
  - name: a keeper is killed
    interval: 1m
    input_series:
      - {series: 'distrilock_problem{instance="db1",problem="no_keeper",impact="degraded"}', values: "0x4 1x10"}
    alert_rule_test:
      - {eval_time: 8m, alertname: DistrilockDegraded}
      - {eval_time: 11m, alertname: DistrilockGrantsNothing}
      - eval_time: 11m
        alertname: DistrilockDegraded
        exp_alerts:
          - exp_labels: {severity: warning, instance: db1, problem: no_keeper, impact: degraded}
            exp_annotations: {summary: the daemon on db1 has lost a safeguard (no_keeper)}
  - name: jobs are late, fail and hang; a failure that the next host makes up for raises no alarm
    interval: 1m
    input_series:
      - {series: 'distrilock_job_state{instance="db1",lock="backup",state="late"}', values: "1x40"}
      - {series: 'distrilock_job_state{instance="db2",lock="backup",state="late"}', values: "1x40"}
      - {series: 'distrilock_job_state{instance="db1",lock="sync",state="failed"}', values: "1x4 stale 1x4 stale 1x28"}
      - {series: 'distrilock_job_state{instance="db1",lock="retried",state="failed"}', values: "1 1 stale"}
      - {series: 'distrilock_job_state{instance="db1",lock="report",state="hung"}', values: "1x40"}
      - {series: 'distrilock_job_state{instance="db1",lock="vacuum",state="running"}', values: "1x40"}
      - {series: 'distrilock_jobs_readable{instance="db1"}', values: "1x40"}
      - {series: 'distrilock_jobs_readable{instance="db3"}', values: "0x40"}
    alert_rule_test:
      - {eval_time: 9m, alertname: DistrilockJobLate}
      - eval_time: 11m
        alertname: DistrilockJobLate
        exp_alerts:
          - exp_labels: {severity: warning, lock: backup}
            exp_annotations: {summary: "no host has started the job backup in time"}
      - {eval_time: 9m, alertname: DistrilockJobFailed}
      - eval_time: 11m
        alertname: DistrilockJobFailed
        exp_alerts:
          - exp_labels: {severity: warning, lock: sync}
            exp_annotations: {summary: "the latest run of the job sync has failed, or was cut off"}
      - {eval_time: 9m, alertname: DistrilockJobHangs}
      - eval_time: 11m
        alertname: DistrilockJobHangs
        exp_alerts:
          - exp_labels: {severity: warning, lock: report}
            exp_annotations: {summary: "the job report is still running, and its next run is overdue"}
      - {eval_time: 29m, alertname: DistrilockJobsUnknown}
      - eval_time: 31m
        alertname: DistrilockJobsUnknown
        exp_alerts:
          - exp_labels: {severity: warning, instance: db3}
            exp_annotations: {summary: "the daemon on db3 cannot tell whether all scheduled jobs have run"}

  - name: a failure or a gap alerts for 25 hours, once for all daemons
    interval: 1m
    input_series:
      - {series: 'distrilock_job_incident_timestamp_seconds{instance="db1",lock="sync",kind="failure"}', values: "0x1600"}
      - {series: 'distrilock_job_incident_timestamp_seconds{instance="db2",lock="sync",kind="failure"}', values: "0x1600"}
      - {series: 'distrilock_job_incident_timestamp_seconds{instance="db1",lock="backup",kind="gap"}', values: "-3600x1600"}
    alert_rule_test:
      - eval_time: 1h
        alertname: DistrilockJobIncident
        exp_alerts:
          - exp_labels: {severity: warning, lock: sync, kind: failure}
            exp_annotations: {summary: "a run of the job sync failed 1h 0m 0s ago"}
          - exp_labels: {severity: warning, lock: backup, kind: gap}
            exp_annotations: {summary: "the job backup became late 2h 0m 0s ago"}
      - eval_time: 24h59m
        alertname: DistrilockJobIncident
        exp_alerts:
          - exp_labels: {severity: warning, lock: sync, kind: failure}
            exp_annotations: {summary: "a run of the job sync failed 1d 0h 59m 0s ago"}
      - {eval_time: 25h, alertname: DistrilockJobIncident}
