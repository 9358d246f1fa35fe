# Prometheus rules for Docent. docs/monitoring.md explains how to load them, and docs/runbooks.md what to do.
#
# Severities: `critical` needs somebody now, `warning` within the working day, and `info` is advice.
# The rules name no job. They tell clusters apart by `cluster_id`, which the members export, and keep the target labels
# `cluster` and `namespace` if you set them. The label `problem` is the name under which `docent status` lists it.
#
# Only the coordinators' leader describes the cluster, so those series move to another instance at each election. The
# rules aggregate them, and look back a minute or two, so that an election does not restart an alert's waiting time.
groups:
  - name: docent.recording
    rules:
      - record: cluster:docent_health_problems:max
        expr: max by (cluster_id, cluster, namespace, kind) (docent_health_problems)

      - record: cluster:docent_requests:rate5m
        expr: |
          sum by (cluster_id, cluster, namespace) (
            rate(docent_requests_total{method!~"get_metrics|check_health"}[5m])
            * on (namespace, cluster, job, instance) group_left (cluster_id) docent_member_info
          )

      - record: cluster:docent_failed_requests:rate5m
        expr: |
          sum by (cluster_id, cluster, namespace) (
            rate(docent_requests_total{code=~"unavailable|overloaded|deadline_exceeded|unknown|corrupt|internal"}[5m])
            * on (namespace, cluster, job, instance) group_left (cluster_id) docent_member_info
          )

      - record: cluster:docent_lists:rate5m
        expr: |
          sum by (cluster_id, cluster, namespace, method, content) (
            rate(docent_lists_total[5m])
            * on (namespace, cluster, job, instance) group_left (cluster_id) docent_member_info
          )

      - record: cluster:docent_degraded_lists:rate5m
        expr: |
          sum by (cluster_id, cluster, namespace) (
            rate(docent_responses_degraded_total[5m])
            * on (namespace, cluster, job, instance) group_left (cluster_id) docent_member_info
          )

  - name: docent.availability
    rules:
      - alert: DocentClusterDown
        expr: |
          max by (cluster_id, cluster, namespace) (last_over_time(docent_member_info[1d]))
          unless
          max by (cluster_id, cluster, namespace) (docent_member_info)
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: Prometheus can scrape no member of the cluster.
          runbook_url: docs/runbooks.md#docentclusterdown

      # While the coordinators have no leader, the nodes' own view decides.
      - alert: DocentNoWrites
        expr: |
          max by (cluster_id, cluster, namespace) (
            last_over_time(cluster:docent_health_problems:max{kind="no_writes"}[2m]) > 0
            or
            (
              docent_node_leaderless_replicas > 0
              unless on (cluster_id, cluster, namespace) docent_coordinator_is_leader == 1
            )
          )
        for: 1m
        labels:
          severity: critical
          problem: no_writes
        annotations:
          summary: A shard has lost its quorum and accepts no writes.
          runbook_url: docs/runbooks.md#docentnowrites

      - alert: DocentCoordinatorsForeign
        expr: last_over_time(cluster:docent_health_problems:max{kind="coordinators_foreign"}[2m]) > 0
        for: 1m
        labels:
          severity: critical
          problem: coordinators_foreign
        annotations:
          summary: The coordinators are empty, an old copy, or another cluster's.
          runbook_url: docs/runbooks.md#docentcoordinatorsforeign

      - alert: DocentCoordinatorsHaveNoLeader
        expr: |
          max by (cluster_id, cluster, namespace) (docent_member_info)
          unless
          max by (cluster_id, cluster, namespace) (docent_coordinator_is_leader == 1)
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: The coordinators have no leader, so repairs, training and most alerts are paused.
          runbook_url: docs/runbooks.md#docentcoordinatorshavenoleader

      # With the default repair_after_ms, the cluster has had five minutes to rebuild the replicas by then.
      - alert: DocentUnderReplicated
        expr: last_over_time(cluster:docent_health_problems:max{kind="under_replicated"}[2m]) > 0
        for: 10m
        labels:
          severity: critical
          problem: under_replicated
        annotations:
          summary: A shard lacks replicas, or one more failure will stop changes to the cluster.
          runbook_url: docs/runbooks.md#docentunderreplicated

      - alert: DocentMemberDown
        expr: max by (cluster_id, cluster, namespace, member, role) (max_over_time(docent_cluster_member_up[1m])) == 0
        for: 2m
        labels:
          severity: warning
          problem: member_down
        annotations:
          summary: The {{ $labels.role }} {{ $labels.member }} is down.
          runbook_url: docs/runbooks.md#docentmemberdown

      - alert: DocentCoordinatorsUnreachable
        expr: |
          docent_health_problems{kind="coordinators_unreachable"} > 0
          and on (cluster_id, cluster, namespace) docent_coordinator_is_leader == 1
        for: 5m
        labels:
          severity: warning
          problem: coordinators_unreachable
        annotations:
          summary: The member at {{ $labels.instance }} cannot reach the coordinators' leader.
          runbook_url: docs/runbooks.md#docentcoordinatorsunreachable

      - alert: DocentReplicaLagging
        expr: last_over_time(cluster:docent_health_problems:max{kind="replica_lagging"}[2m]) > 0
        for: 15m
        labels:
          severity: warning
          problem: replica_lagging
        annotations:
          summary: A replica has not caught up with its leader.
          runbook_url: docs/runbooks.md#docentreplicalagging

      - alert: DocentClockSkew
        expr: last_over_time(cluster:docent_health_problems:max{kind="clock_skew"}[2m]) > 0
        for: 5m
        labels:
          severity: warning
          problem: clock_skew
        annotations:
          summary: A member's clock differs from the others'.
          runbook_url: docs/runbooks.md#docentclockskew

      - alert: DocentMemberRestarting
        expr: |
          changes(process_start_time_seconds[30m]) > 3
          and on (namespace, cluster, job, instance) last_over_time(docent_member_info[30m])
        labels:
          severity: warning
        annotations:
          summary: The member at {{ $labels.instance }} keeps restarting.
          runbook_url: docs/runbooks.md#docentmemberrestarting

      - alert: DocentScrapeFailing
        expr: |
          last_over_time(docent_member_info[1d])
          and on (namespace, cluster, job, instance) up == 0
          unless on (cluster_id, cluster, namespace, member) docent_cluster_member_up == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Prometheus cannot scrape the {{ $labels.role }} at {{ $labels.instance }}.
          runbook_url: docs/runbooks.md#docentscrapefailing

  - name: docent.requests
    rules:
      # The second condition keeps a few failures on an idle cluster from paging.
      - alert: DocentRequestsFailing
        expr: |
          cluster:docent_failed_requests:rate5m / cluster:docent_requests:rate5m > 0.05
          and cluster:docent_failed_requests:rate5m > 0.05
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: More than 5 % of the requests fail through no fault of the client.
          runbook_url: docs/runbooks.md#docentrequestsfailing

      - alert: DocentQueriesSlow
        expr: |
          histogram_quantile(0.99, sum by (namespace, cluster, job, instance, le) (
            rate(docent_request_seconds_bucket{method="recommend"}[5m])
          )) > 0.5
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: One recommendation in a hundred takes more than 500 ms at {{ $labels.instance }}.
          runbook_url: docs/runbooks.md#docentqueriesslow

      - alert: DocentResponsesDegraded
        expr: cluster:docent_degraded_lists:rate5m / sum without (method, content) (cluster:docent_lists:rate5m) > 0.05
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: More than 5 % of the lists lack a shard or the user's own data.
          runbook_url: docs/runbooks.md#docentresponsesdegraded

      - alert: DocentCatalogEmpty
        expr: last_over_time(cluster:docent_health_problems:max{kind="empty_catalog"}[2m]) > 0
        for: 5m
        labels:
          severity: critical
          problem: empty_catalog
        annotations:
          summary: The catalog has no item that may be recommended.
          runbook_url: docs/runbooks.md#docentcatalogempty

      - alert: DocentRestoreUnfinished
        expr: last_over_time(cluster:docent_health_problems:max{kind="restore_unfinished"}[2m]) > 0
        for: 30m
        labels:
          severity: warning
          problem: restore_unfinished
        annotations:
          summary: The restore of a collection has not finished.
          runbook_url: docs/runbooks.md#docentrestoreunfinished

      - alert: DocentListsEmpty
        expr: |
          sum without (content) (cluster:docent_lists:rate5m{method="recommend", content="empty"})
          /
          sum without (content) (cluster:docent_lists:rate5m{method="recommend"})
          > 0.2
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: More than 20 % of the recommendations have no items.
          runbook_url: docs/runbooks.md#docentlistsempty

      - alert: DocentListsBackfilled
        expr: |
          sum without (content) (cluster:docent_lists:rate5m{method="recommend", content="backfilled"})
          /
          sum without (content) (cluster:docent_lists:rate5m{method="recommend"})
          > 0.8
        for: 1h
        labels:
          severity: info
        annotations:
          summary: More than 80 % of the recommendations consist only of popular items.
          runbook_url: docs/runbooks.md#docentlistsbackfilled

      - alert: DocentAtLimit
        expr: last_over_time(cluster:docent_health_problems:max{kind="at_limit"}[2m]) > 0
        for: 10m
        labels:
          severity: warning
          problem: at_limit
        annotations:
          summary: A node keeps reaching one of its limits.
          runbook_url: docs/runbooks.md#docentatlimit

      - alert: DocentConnectorFailing
        expr: last_over_time(cluster:docent_health_problems:max{kind="connector_failing"}[2m]) > 0
        for: 15m
        labels:
          severity: warning
          problem: connector_failing
        annotations:
          summary: A connector or a regular import fails or has stopped.
          runbook_url: docs/runbooks.md#docentconnectorfailing

      - alert: DocentEncoderFailing
        expr: last_over_time(cluster:docent_health_problems:max{kind="encoder_failing"}[2m]) > 0
        for: 15m
        labels:
          severity: warning
          problem: encoder_failing
        annotations:
          summary: A node cannot load a text encoder, or the encoder's files are damaged.
          runbook_url: docs/runbooks.md#docentencoderfailing

      - alert: DocentEventsStopped
        expr: last_over_time(cluster:docent_health_problems:max{kind="events_stopped"}[2m]) > 0
        for: 15m
        labels:
          severity: warning
          problem: events_stopped
        annotations:
          summary: A collection has received no events for unusually long.
          runbook_url: docs/runbooks.md#docenteventsstopped

      - alert: DocentStoredListsDropped
        expr: increase(docent_recommendations_dropped_total{reason!~"evicted|expired"}[10m]) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: The node at {{ $labels.instance }} keeps failing to store the lists that it serves.
          runbook_url: docs/runbooks.md#docentstoredlistsdropped

      - alert: DocentUndeclaredEventTypes
        expr: last_over_time(cluster:docent_health_problems:max{kind="undeclared_types"}[2m]) > 0
        for: 15m
        labels:
          severity: info
          problem: undeclared_types
        annotations:
          summary: Events arrive whose type the schema does not declare.
          runbook_url: docs/runbooks.md#docentundeclaredeventtypes

  - name: docent.storage
    rules:
      - alert: DocentDiskFull
        expr: docent_disk_is_full == 1 or docent_journal_full == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: The disk of the member at {{ $labels.instance }} is full.
          runbook_url: docs/runbooks.md#docentdiskfull

      - alert: DocentDiskFillingUp
        expr: docent_disk_free_bytes / docent_disk_size_bytes < 0.15
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: Less than 15 % of the disk of the member at {{ $labels.instance }} is free.
          runbook_url: docs/runbooks.md#docentdiskfillingup

      - alert: DocentDiskFullSoon
        expr: last_over_time(cluster:docent_health_problems:max{kind="disk_full_soon"}[2m]) > 0
        for: 1h
        labels:
          severity: warning
          problem: disk_full_soon
        annotations:
          summary: At its recent rate, the disk of a node will be full within 60 days.
          runbook_url: docs/runbooks.md#docentdiskfullsoon

      - alert: DocentReplicasDiverged
        expr: increase(docent_digest_comparisons_total{outcome="divergent"}[2h]) > 0
        labels:
          severity: critical
        annotations:
          summary: The replicas of a shard hold different data.
          runbook_url: docs/runbooks.md#docentreplicasdiverged

      - alert: DocentDataCorrupted
        expr: increase(docent_replicas_lost_total[1h]) > 0 or increase(docent_store_rebuilds_total[1h]) > 0
        labels:
          severity: warning
        annotations:
          summary: The node at {{ $labels.instance }} found unusable data and is rebuilding it.
          runbook_url: docs/runbooks.md#docentdatacorrupted

      - alert: DocentMaintenanceFailing
        expr: last_over_time(cluster:docent_health_problems:max{kind="maintenance_failing"}[2m]) > 0
        for: 15m
        labels:
          severity: warning
          problem: maintenance_failing
        annotations:
          summary: A node keeps failing to delete expired data or to confirm that replicas agree.
          runbook_url: docs/runbooks.md#docentmaintenancefailing

      - alert: DocentMoveSlow
        expr: last_over_time(cluster:docent_health_problems:max{kind="slow_move"}[2m]) > 0
        for: 30m
        labels:
          severity: warning
          problem: slow_move
        annotations:
          summary: A replica move is taking unusually long.
          runbook_url: docs/runbooks.md#docentmoveslow

      - alert: DocentSplitStalled
        expr: last_over_time(cluster:docent_health_problems:max{kind="split_stalled"}[2m]) > 0
        for: 15m
        labels:
          severity: warning
          problem: split_stalled
        annotations:
          summary: A shard split cannot continue, and training waits for it.
          runbook_url: docs/runbooks.md#docentsplitstalled

      - alert: DocentSplitAdvised
        expr: last_over_time(cluster:docent_health_problems:max{kind="split_advised"}[2m]) > 0
        for: 1h
        labels:
          severity: info
          problem: split_advised
        annotations:
          summary: A shard has grown so large that it should be split.
          runbook_url: docs/runbooks.md#docentsplitadvised

  - name: docent.training
    rules:
      - alert: DocentTrainingFailed
        expr: |
          max by (cluster_id, cluster, namespace, collection) (
            max_over_time(docent_training_last_job_failed[1m]) or max_over_time(docent_training_schedule_failed[1m])
          ) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: A training job has failed.
          runbook_url: docs/runbooks.md#docenttrainingfailed

      - alert: DocentTrainingOverdue
        expr: |
          max by (cluster_id, cluster, namespace, collection) (
            time() - last_over_time(docent_training_schedule_due_timestamp_seconds[1m]) > 3600
            or
            time() - last_over_time(docent_training_oldest_job_timestamp_seconds[1m]) > 6 * 3600
          )
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: A scheduled training is an hour late, or a job has not finished in six hours.
          runbook_url: docs/runbooks.md#docenttrainingoverdue

      - alert: DocentModelLoadFailed
        expr: last_over_time(cluster:docent_health_problems:max{kind="model_load_failed"}[2m]) > 0
        for: 5m
        labels:
          severity: warning
          problem: model_load_failed
        annotations:
          summary: A node cannot serve the live model version.
          runbook_url: docs/runbooks.md#docentmodelloadfailed

      - alert: DocentModelOutdated
        expr: last_over_time(cluster:docent_health_problems:max{kind="model_outdated"}[2m]) > 0
        for: 1h
        labels:
          severity: warning
          problem: model_outdated
        annotations:
          summary: The live model is not being replaced, although there are new events.
          runbook_url: docs/runbooks.md#docentmodeloutdated

      - alert: DocentModelHeldBack
        expr: last_over_time(cluster:docent_health_problems:max{kind="held_back"}[2m]) > 0
        for: 1h
        labels:
          severity: info
          problem: held_back
        annotations:
          summary: The newest model version was not activated.
          runbook_url: docs/runbooks.md#docentmodelheldback

      # The figures of a version are noisy, so this ignores a near tie, and waits for many incremental versions.
      - alert: DocentModelBelowBaseline
        expr: |
          max by (cluster_id, cluster, namespace, collection) (last_over_time(docent_model_ndcg[2m]))
          <
          0.8 * max by (cluster_id, cluster, namespace, collection) (last_over_time(docent_model_baseline_ndcg[2m]))
        for: 1d
        labels:
          severity: info
        annotations:
          summary: The live model has measured at least a fifth below a simple baseline for a day.
          runbook_url: docs/runbooks.md#docentmodelbelowbaseline

      # The gauge is absent while an item shard does not report, which must not restart the waiting time.
      - alert: DocentListsNarrow
        expr: max by (cluster_id, cluster, namespace, collection) (last_over_time(docent_exposure_narrow[15m])) == 1
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: Nearly all places in lists go to a small part of the catalog.
          runbook_url: docs/runbooks.md#docentlistsnarrow

      - alert: DocentFirstPlaceTaken
        expr: max by (cluster_id, cluster, namespace, collection) (docent_exposure_first_place_taken) == 1
        for: 1h
        labels:
          severity: warning
          problem: first_place_taken
        annotations:
          summary: One item has come to be first in most lists.
          runbook_url: docs/runbooks.md#docentfirstplacetaken

      - alert: DocentGoalDeclined
        expr: max by (cluster_id, cluster, namespace, collection) (docent_exposure_goal_declined) == 1
        for: 1h
        labels:
          severity: warning
          problem: goal_declined
        annotations:
          summary: Lists reach the goal less often since a new model version went live.
          runbook_url: docs/runbooks.md#docentgoaldeclined

  - name: docent.data-protection
    rules:
      - alert: DocentBackupOverdue
        expr: last_over_time(cluster:docent_health_problems:max{kind="backup_overdue"}[2m]) > 0
        for: 5m
        labels:
          severity: warning
          problem: backup_overdue
        annotations:
          summary: No backup has succeeded for two intervals of the schedule.
          runbook_url: docs/runbooks.md#docentbackupoverdue

      - alert: DocentBackupFailed
        expr: last_over_time(cluster:docent_health_problems:max{kind="backup_failed"}[2m]) > 0
        for: 15m
        labels:
          severity: warning
          problem: backup_failed
        annotations:
          summary: The last scheduled backup has failed.
          runbook_url: docs/runbooks.md#docentbackupfailed

      - alert: DocentNoRecentBackup
        expr: |
          max by (cluster_id, cluster, namespace) (last_over_time(docent_backup_last_success_timestamp_seconds[2m]))
          < time() - 86400
          unless on (cluster_id, cluster, namespace) last_over_time(docent_backup_interval_seconds[2m]) > 0
        for: 1d
        labels:
          severity: info
        annotations:
          summary: The cluster has no backup schedule and no recent backup.
          runbook_url: docs/runbooks.md#docentnorecentbackup

      - alert: DocentPurgeStalled
        expr: last_over_time(cluster:docent_health_problems:max{kind="purge_stalled"}[2m]) > 0
        for: 15m
        labels:
          severity: warning
          problem: purge_stalled
        annotations:
          summary: A node cannot finish a purge, so erased data remains on its disk.
          runbook_url: docs/runbooks.md#docentpurgestalled

      - alert: DocentErasureListOutdated
        expr: last_over_time(cluster:docent_health_problems:max{kind="erasure_list_outdated"}[2m]) > 0
        for: 30m
        labels:
          severity: warning
          problem: erasure_list_outdated
        annotations:
          summary: The erasure list cannot be written, so a restore would undo recent erasures.
          runbook_url: docs/runbooks.md#docenterasurelistoutdated

      # Refusals are rate-limited by design, so dropping them is normal.
      - alert: DocentAuditLogFailing
        expr: |
          increase(docent_audit_write_errors_total[5m]) > 0
          or
          increase(docent_audit_records_dropped_total{file!="refusals"}[15m]) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The node at {{ $labels.instance }} cannot write its audit log.
          runbook_url: docs/runbooks.md#docentauditlogfailing

  - name: docent.maintenance
    rules:
      - alert: DocentKeyExpiring
        expr: last_over_time(cluster:docent_health_problems:max{kind="key_expiring"}[2m]) > 0
        for: 15m
        labels:
          severity: warning
          problem: key_expiring
        annotations:
          summary: An API key that is in use expires within 14 days, or has just expired.
          runbook_url: docs/runbooks.md#docentkeyexpiring

      - alert: DocentCertificateExpiring
        expr: docent_query_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        for: 5m
        labels:
          severity: warning
          problem: certificate_expiring
        annotations:
          summary: The certificate for clients at {{ $labels.instance }} expires within 14 days.
          runbook_url: docs/runbooks.md#docentcertificateexpiring

      # The cluster's own certificates may be short-lived, so they count only if their renewal is overdue.
      - alert: DocentCertificateAboutToExpire
        expr: |
          docent_query_certificate_expiry_timestamp_seconds - time() < 2 * 86400
          or
          (
            docent_certificate_expiry_timestamp_seconds - time() < 2 * 86400
            and on (namespace, cluster, job, instance) docent_health_problems{kind="certificate_overdue"} > 0
          )
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: A certificate of the member at {{ $labels.instance }} expires within two days.
          runbook_url: docs/runbooks.md#docentcertificateabouttoexpire

      - alert: DocentCertificateOverdue
        expr: last_over_time(cluster:docent_health_problems:max{kind="certificate_overdue"}[2m]) > 0
        for: 15m
        labels:
          severity: warning
          problem: certificate_overdue
        annotations:
          summary: A member has not renewed its certificate from the cluster.
          runbook_url: docs/runbooks.md#docentcertificateoverdue

      - alert: DocentCertificateReloadFailing
        expr: docent_query_certificate_reload_failing == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The node at {{ $labels.instance }} cannot use its new certificate files.
          runbook_url: docs/runbooks.md#docentcertificatereloadfailing

      - alert: DocentSecretRotationUnfinished
        expr: last_over_time(cluster:docent_health_problems:max{kind="secret_rotation"}[2m]) > 0
        for: 1d
        labels:
          severity: warning
          problem: secret_rotation
        annotations:
          summary: A rotation of the cluster secret has been waiting for a day.
          runbook_url: docs/runbooks.md#docentsecretrotationunfinished

      - alert: DocentUpgradeNotFinalized
        expr: last_over_time(cluster:docent_health_problems:max{kind="upgrade_not_finalized"}[2m]) > 0
        for: 7d
        labels:
          severity: info
          problem: upgrade_not_finalized
        annotations:
          summary: An upgrade has not been finalized for a week.
          runbook_url: docs/runbooks.md#docentupgradenotfinalized
