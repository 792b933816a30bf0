# Run by `promtool test rules rules_test.yaml`.
rule_files: [rules.yaml]
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      - {series: 'up{job="warren", instance="a"}', values: "1 1 0 0 0 0"}
      - {series: 'rabbitmq_alarms_free_disk_space_watermark{instance="a"}', values: "0 0 1 1 1 1"}
      - {series: 'rabbitmq_alarms_memory_used_watermark{instance="a"}', values: "0 0 0 0 0 0"}
      - {series: 'rabbitmq_identity_info{instance="a", rabbitmq_node="warren@a", rabbitmq_endpoint="aggregated"}', values: "1x5"}
    alert_rule_test:
      - {eval_time: 1m, alertname: BrokerDown}
      - eval_time: 4m
        alertname: BrokerDown
        exp_alerts:
          - exp_labels: {severity: critical, job: warren, instance: a}
            exp_annotations: {summary: "The broker a does not answer Prometheus."}
      - {eval_time: 1m, alertname: DiskAlarm}
      - eval_time: 3m
        alertname: DiskAlarm
        exp_alerts:
          - exp_labels: {severity: critical, instance: a, rabbitmq_node: warren@a}
            exp_annotations: {summary: "warren@a is short of disk space: publishers wait."}
      - {eval_time: 5m, alertname: MemoryAlarm}
  - interval: 1m
    input_series:
      - {series: 'rabbitmq_alarms_memory_used_watermark{instance="a"}', values: "0 1"}
      - {series: 'rabbitmq_identity_info{instance="a", rabbitmq_node="warren@a", rabbitmq_endpoint="aggregated"}', values: "1 1"}
    alert_rule_test:
      - eval_time: 1m
        alertname: MemoryAlarm
        exp_alerts:
          - exp_labels: {severity: critical, instance: a, rabbitmq_node: warren@a}
            exp_annotations: {summary: "warren@a is short of memory: publishers wait."}
  - interval: 1m
    input_series:
      - {series: 'warren_vhost_blocked{instance="a", vhost="shop"}', values: "0 1x10"}
      - {series: 'warren_vhost_max_stored_bytes{instance="a", vhost="shop"}', values: "1000x11"}
    alert_rule_test:
      - {eval_time: 4m, alertname: VirtualHostFull}
      - eval_time: 7m
        alertname: VirtualHostFull
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, vhost: shop}
            exp_annotations: {summary: "The virtual host shop has reached max-stored-bytes and refuses new messages."}
  - interval: 1m
    input_series:
      - {series: 'rabbitmq_disk_space_available_bytes{instance="a"}', values: "10000000+0x360 10000000-40000x180"}
      - {series: 'rabbitmq_disk_space_available_limit_bytes{instance="a"}', values: "1000000x540"}
      - {series: 'rabbitmq_process_open_fds{instance="a"}', values: "81x540"}
      - {series: 'rabbitmq_process_max_fds{instance="a"}', values: "100x540"}
      - {series: 'rabbitmq_connections{instance="a"}', values: "10x540"}
      - {series: 'rabbitmq_connections_opened_total{instance="a"}', values: "0+60x540"}
      - {series: 'rabbitmq_connections_closed_total{instance="a"}', values: "0+60x540"}
    alert_rule_test:
      - {eval_time: 5h, alertname: LowDiskWatermarkPredicted}
      - eval_time: 9h
        alertname: LowDiskWatermarkPredicted
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations: {summary: "a will raise the disk alarm within a day if free space keeps shrinking at this rate."}
      - eval_time: 30m
        alertname: FileDescriptorsNearLimit
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations: {summary: "a uses more than 80 % of its file descriptors."}
      - eval_time: 30m
        alertname: HighConnectionChurn
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations: {summary: "More than 10 % of the connections to a open or close each second."}
  - interval: 1m
    input_series:
      - {series: 'warren_vhost_last_unroutable_message_timestamp_seconds{instance="a", vhost="shop"}', values: "0x6 400x20"}
      - {series: 'rabbitmq_erlang_uptime_seconds{instance="a"}', values: "60 120 5 60 7 60 120 9 60 120 180"}
      - {series: 'rabbitmq_auth_attempts_failed_total{instance="a"}', values: "0+120x25"}
      - {series: 'warren_issuer_refresh_failures_total{instance="a"}', values: "0x5 5x20"}
      - {series: 'warren_log_lines_dropped_total{instance="a"}', values: "0x5 5x20"}
      - {series: 'warren_tls_material_refused{instance="a"}', values: "0 1x20"}
      - {series: 'warren_config_refused{instance="a"}', values: "0 1x20"}
      - {series: 'warren_tls_ca_not_after_seconds{instance="a"}', values: "100000x20"}
      - {series: 'warren_tls_ca_not_after_seconds{instance="b"}', values: "100000000x20"}
      - {series: 'warren_tls_ca_not_after_seconds{instance="without"}', values: "0x20"}
      - {series: 'warren_tls_certificate_not_after_seconds{instance="a"}', values: "100000x20"}
      - {series: 'warren_tls_certificate_not_after_seconds{instance="b"}', values: "100000000x20"}
      - {series: 'warren_tls_certificate_not_after_seconds{instance="without"}', values: "0x20"}
      - {series: 'warren_log_sync_duration_seconds_bucket{instance="a", le="0.1"}', values: "0+50x25"}
      - {series: 'warren_log_sync_duration_seconds_bucket{instance="a", le="0.5"}', values: "0+60x25"}
      - {series: 'warren_log_sync_duration_seconds_bucket{instance="a", le="+Inf"}', values: "0+60x25"}
    alert_rule_test:
      - {eval_time: 6m, alertname: UnroutableMessages}
      - {eval_time: 12m, alertname: UnroutableMessages}
      - eval_time: 8m
        alertname: UnroutableMessages
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, vhost: shop}
            exp_annotations: {summary: "Clients of the virtual host shop publish messages that match no queue."}
      - eval_time: 10m
        alertname: BrokerRestarts
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations: {summary: "a has started more than twice in half an hour."}
      - eval_time: 15m
        alertname: FailedLogins
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations: {summary: "a refuses more than one login a second."}
      - eval_time: 10m
        alertname: TokenKeysCannotBeFetched
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations: {summary: "a cannot fetch the keys of a token issuer and uses the previous ones."}
      - eval_time: 8m
        alertname: LogLinesLost
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations: {summary: "a drops log lines, because its standard error is not read fast enough."}
      - eval_time: 5m
        alertname: TlsFilesRefused
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations: {summary: "a refuses its changed TLS files and uses the previous ones."}
      - eval_time: 5m
        alertname: ConfigurationRefused
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations: {summary: "a refuses its changed configuration file and uses the previous settings."}
      - eval_time: 5m
        alertname: CertificateExpiresSoon
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations: {summary: "The certificate of a expires within two weeks."}
      - eval_time: 20m
        alertname: ClientCaExpiresSoon
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations: {summary: "A CA for the clients of a expires within two weeks."}
      - eval_time: 20m
        alertname: SlowDisk
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations: {summary: "1 % of the disk syncs of a take more than 100 ms."}
  - interval: 1m
    input_series:
      - {series: 'warren_issuer_keys_timestamp_seconds{instance="a", issuer="https://old"}', values: "600x300"}
      - {series: 'warren_issuer_keys_timestamp_seconds{instance="a", issuer="https://new"}', values: "600+60x300"}
    alert_rule_test:
      - {eval_time: 4h, alertname: TokenKeysAreOld}
      - eval_time: 260m
        alertname: TokenKeysAreOld
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, issuer: "https://old"}
            exp_annotations: {summary: "a has not fetched the keys of https://old for four hours. After a day it refuses this issuer's tokens."}
  - interval: 1m
    input_series:
      - {series: 'rabbitmq_detailed_queue_messages{instance="a", vhost="/", queue="grows"}', values: "0+10x60"}
      - {series: 'rabbitmq_detailed_queue_messages{instance="a", vhost="/", queue="stays"}', values: "10x60"}
      - {series: 'rabbitmq_detailed_queue_messages_ready{instance="a", vhost="/", queue="stays"}', values: "10x60"}
      - {series: 'rabbitmq_detailed_queue_messages_ready{instance="a", vhost="/", queue="grows"}', values: "10x60"}
      - {series: 'rabbitmq_detailed_queue_consumers{instance="a", vhost="/", queue="stays"}', values: "0x60"}
      - {series: 'rabbitmq_detailed_queue_consumers{instance="a", vhost="/", queue="grows"}', values: "1x60"}
    alert_rule_test:
      - eval_time: 50m
        alertname: QueueIsGrowing
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, vhost: /, queue: grows}
            exp_annotations: {summary: "The queue grows in / has grown for half an hour."}
      - eval_time: 30m
        alertname: QueueHasNoConsumers
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, vhost: /, queue: stays}
            exp_annotations: {summary: "The queue stays in / has messages and no consumers."}
  - interval: 1m
    input_series:
      - {series: 'warren_queue_oldest_message_age_seconds{instance="a", vhost="/", queue="stuck"}', values: "0+60x90"}
      - {series: 'warren_queue_oldest_message_age_seconds{instance="a", vhost="/", queue="dead"}', values: "0+60x90"}
      - {series: 'rabbitmq_detailed_queue_consumers{instance="a", vhost="/", queue="stuck"}', values: "1x90"}
      - {series: 'rabbitmq_detailed_queue_consumers{instance="a", vhost="/", queue="dead"}', values: "0x90"}
    alert_rule_test:
      - {eval_time: 60m, alertname: QueueHasOldMessages}
      - eval_time: 70m
        alertname: QueueHasOldMessages
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, vhost: /, queue: stuck}
            exp_annotations: {summary: "The queue stuck in / has consumers, and a message that is more than an hour old."}
  - interval: 1m
    input_series:
      - {series: 'warren_problem{instance="a", kind="volume_full"}', values: "0x9 1x20"}
      - {series: 'warren_problem{instance="a", kind="records_set_aside"}', values: "0x9 1x20"}
    alert_rule_test:
      - eval_time: 12m
        alertname: MessagesMayBeLost
        exp_alerts:
          - exp_labels: {severity: critical, instance: a, kind: records_set_aside}
            exp_annotations: {summary: "a reports that confirmed messages may be lost (records_set_aside). Run `warren status` to see what to do."}
      - {eval_time: 9m, alertname: NodeHasProblem}
      - eval_time: 12m
        alertname: NodeHasProblem
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, kind: volume_full}
            exp_annotations: {summary: "a has the problem volume_full. `warren status` shows the remedy."}
  - interval: 1m
    input_series:
      - {series: 'warren_cluster_leader_connected{instance="leader"}', values: "1x30"}
      - {series: 'warren_cluster_leader_connected{instance="follower"}', values: "1x9 0x20"}
      - {series: 'warren_cluster_member_connected{instance="leader", member="b"}', values: "1x30"}
      - {series: 'warren_cluster_member_connected{instance="leader", member="c"}', values: "1x9 0x20"}
      - {series: 'warren_cluster_member_lag_records{instance="leader", member="b"}', values: "20x30"}
      - {series: 'warren_cluster_member_lag_records{instance="leader", member="c"}', values: "20x9 20000x20"}
    alert_rule_test:
      - {eval_time: 9m, alertname: ClusterHasNoLeader}
      - eval_time: 12m
        alertname: ClusterHasNoLeader
        exp_alerts:
          - exp_labels: {severity: critical, instance: follower}
            exp_annotations: {summary: "follower does not reach a leader: its clients wait."}
      - {eval_time: 12m, alertname: ClusterMemberMissing}
      - eval_time: 16m
        alertname: ClusterMemberMissing
        exp_alerts:
          - exp_labels: {severity: warning, instance: leader, member: c}
            exp_annotations: {summary: "The cluster member c does not answer the leader leader."}
      - {eval_time: 20m, alertname: ClusterMemberBehind}
      - eval_time: 27m
        alertname: ClusterMemberBehind
        exp_alerts:
          - exp_labels: {severity: warning, instance: leader, member: c}
            exp_annotations: {summary: "The cluster member c has lacked more than 10,000 records for 15 minutes."}
  - interval: 1m
    input_series:
      - {series: 'warren_problem{instance="a", kind="backup_failed"}', values: "0x9 1x20"}
      - {series: 'warren_problem{instance="a", kind="backup_unverified"}', values: "0x9 1x20"}
      - {series: 'warren_problem{instance="standby", kind="restore_failed"}', values: "0x9 1x20"}
      - {series: 'warren_backup_gaps_total{instance="a"}', values: "0x9 1x20"}
    alert_rule_test:
      - {eval_time: 9m, alertname: BackupIsLate}
      - eval_time: 12m
        alertname: BackupIsLate
        exp_alerts:
          - exp_labels: {severity: critical, instance: a, kind: backup_failed}
            exp_annotations: {summary: "The backup of a lacks recent messages. `warren backup status` shows the reason."}
      - {eval_time: 9m, alertname: BackupHasGap}
      - eval_time: 12m
        alertname: BackupHasGap
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations: {summary: "The backup of a has lost moments, because its uploads were too slow or the bucket was damaged."}
      - {eval_time: 20m, alertname: BackupIsUnverified}
      - eval_time: 26m
        alertname: BackupIsUnverified
        exp_alerts:
          - exp_labels: {severity: critical, instance: a, kind: backup_unverified}
            exp_annotations: {summary: "The verification of the backup of a fails. `warren status` shows the reason."}
      - {eval_time: 12m, alertname: StandbyFails}
      - eval_time: 16m
        alertname: StandbyFails
        exp_alerts:
          - exp_labels: {severity: critical, instance: standby, kind: restore_failed}
            exp_annotations: {summary: "standby cannot follow or restore its backup, or waits beside one. Its log shows the reason."}
  - interval: 1m
    input_series:
      - {series: 'warren_log_busy_seconds_total{instance="a"}', values: "0+58x30"}
      - {series: 'warren_log_busy_seconds_total{instance="small-batches"}', values: "0+58x30"}
      - {series: 'warren_log_busy_seconds_total{instance="b"}', values: "0+20x30"}
      - {series: 'warren_log_sync_bytes_sum{instance="a"}', values: "0+600000000x30"}
      - {series: 'warren_log_sync_bytes_sum{instance="small-batches"}', values: "0+6000000x30"}
      - {series: 'warren_log_sync_bytes_sum{instance="b"}', values: "0+600000000x30"}
      - {series: 'warren_log_sync_bytes_count{instance="a"}', values: "0+1000x30"}
      - {series: 'warren_log_sync_bytes_count{instance="small-batches"}', values: "0+1000x30"}
      - {series: 'warren_log_sync_bytes_count{instance="b"}', values: "0+1000x30"}
      - {series: 'warren_process_cpu_seconds_total{instance="a"}', values: "0+110x30"}
      - {series: 'warren_process_cpu_seconds_total{instance="b"}', values: "0+110x30"}
      - {series: 'warren_process_cpus{instance="a"}', values: "2x30"}
      - {series: 'warren_process_cpus{instance="b"}', values: "4x30"}
      - {series: 'rabbitmq_connections{instance="a"}', values: "33000x30"}
      - {series: 'rabbitmq_connections{instance="b"}', values: "33000x30"}
      - {series: 'warren_accept_connections_per_second{instance="a"}', values: "500x30"}
      - {series: 'warren_accept_connections_per_second{instance="b"}', values: "1000x30"}
      - {series: 'warren_connection_memory_bytes{instance="a"}', values: "60000000x30"}
      - {series: 'warren_connection_memory_bytes{instance="b"}', values: "60000000x30"}
      - {series: 'warren_connection_memory_limit_bytes{instance="a"}', values: "64000000x30"}
      - {series: 'warren_connection_memory_limit_bytes{instance="b"}', values: "128000000x30"}
      - {series: 'warren_global_parameters{instance="a"}', values: "900x30"}
      - {series: 'warren_global_parameters{instance="b"}', values: "800x30"}
      - {series: 'warren_global_parameters_max{instance="a"}', values: "1024x30"}
      - {series: 'warren_global_parameters_max{instance="b"}', values: "1024x30"}
      - {series: 'warren_entry_commit_duration_seconds_bucket{instance="a", le="0.1"}', values: "0+50x30"}
      - {series: 'warren_entry_commit_duration_seconds_bucket{instance="a", le="0.5"}', values: "0+60x30"}
      - {series: 'warren_entry_commit_duration_seconds_bucket{instance="a", le="+Inf"}', values: "0+60x30"}
      - {series: 'warren_entry_commit_duration_seconds_bucket{instance="b", le="0.1"}', values: "0+60x30"}
      - {series: 'warren_entry_commit_duration_seconds_bucket{instance="b", le="0.5"}', values: "0+60x30"}
      - {series: 'warren_entry_commit_duration_seconds_bucket{instance="b", le="+Inf"}', values: "0+60x30"}
    alert_rule_test:
      - eval_time: 25m
        alertname: LogIsSaturated
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations: {summary: "a writes large batches to its log without a pause. Use a faster volume or another broker."}
      - eval_time: 25m
        alertname: SlowCommits
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations: {summary: "1 % of the commits of a take more than 100 ms. Check the network and the volumes of all nodes."}
      - eval_time: 25m
        alertname: CpuNearLimit
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations: {summary: "a uses more than 80 % of its CPUs. Add CPUs or another broker."}
      - eval_time: 25m
        alertname: ReconnectsWouldBeSlow
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations: {summary: "The clients of a would need more than a minute to reconnect. Use fewer connections or raise accept.per_second."}
      - eval_time: 25m
        alertname: ConnectionsNearLimit
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations: {summary: "The connections of a use more than 80 % of the memory at which logins are refused. Use fewer connections or raise the memory limit."}
      - eval_time: 25m
        alertname: GlobalParametersNearLimit
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations: {summary: "a uses more than 80 % of its global parameters. Assign new namespaces to another broker."}
  - interval: 1m
    input_series:
      - {series: 'up{job="warren-broker", instance="a"}', values: "1 1 1 stale"}
      - {series: 'up{job="warren-operator", instance="b"}', values: "1x10"}
      - {series: 'rabbitmq_detailed_queue_messages{instance="a", vhost="/", queue="new"}', values: "0+5x40"}
    alert_rule_test:
      - {eval_time: 4m, alertname: BrokerHasNoPod}
      - eval_time: 6m
        alertname: BrokerHasNoPod
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations: {summary: "Prometheus finds no pod of the broker. `kubectl describe messagequeue` shows the reason."}
      - {eval_time: 29m, alertname: QueueIsGrowing}
  # The series of a new leader begins with a drop, and a restart resets it.
  - interval: 1m
    input_series:
      - {series: 'warren_vhost_last_dropped_copy_timestamp_seconds{instance="a", vhost="billing"}', values: "_x20 1190x2 0x20"}
      - {series: 'warren_vhost_last_dropped_copy_timestamp_seconds{instance="a", vhost="audit"}', values: "0x40"}
    alert_rule_test:
      - {eval_time: 19m, alertname: SubscribedMessagesDropped}
      - eval_time: 20m
        alertname: SubscribedMessagesDropped
        exp_alerts:
          - exp_labels: {severity: critical, instance: a, vhost: billing}
            exp_annotations:
              summary: "The virtual host billing loses messages of its subscriptions at a limit. `kubectl warren doctor` shows the remedy."
      - eval_time: 29m
        alertname: SubscribedMessagesDropped
        exp_alerts:
          - exp_labels: {severity: critical, instance: a, vhost: billing}
            exp_annotations:
              summary: "The virtual host billing loses messages of its subscriptions at a limit. `kubectl warren doctor` shows the remedy."
      - {eval_time: 30m, alertname: SubscribedMessagesDropped}
  - interval: 1m
    input_series:
      - {series: 'warren_vhost_last_dropped_dead_letter_timestamp_seconds{instance="a", vhost="billing"}', values: "0x19 1190x20"}
    alert_rule_test:
      - {eval_time: 19m, alertname: DeadLettersDropped}
      - eval_time: 20m
        alertname: DeadLettersDropped
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, vhost: billing}
            exp_annotations:
              summary: "The virtual host billing loses dead letters that no queue accepts. `kubectl warren doctor` names their queue."
      - {eval_time: 30m, alertname: DeadLettersDropped}
  - interval: 1m
    input_series:
      - {series: 'warren_vhost_queues_with_undeliverable_dead_letters{instance="a", vhost="billing"}', values: "0x9 1x2 0 1x6"}
    alert_rule_test:
      - {eval_time: 14m, alertname: UndeliverableDeadLetters}
      - eval_time: 15m
        alertname: UndeliverableDeadLetters
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, vhost: billing}
            exp_annotations:
              summary: "Dead letters or retries in the virtual host billing wait for a queue that accepts them. `kubectl warren doctor` names their queue."
  - interval: 1m
    input_series:
      - {series: 'warren_vhost_queues{instance="a", vhost="billing"}', values: "8x5 9x20"}
      - {series: 'warren_vhost_max_queues{instance="a", vhost="billing"}', values: "10x26"}
      - {series: 'warren_vhost_connections{instance="a", vhost="billing"}', values: "8x5 9x20"}
      - {series: 'warren_vhost_max_connections{instance="a", vhost="billing"}', values: "10x26"}
      - {series: 'warren_vhost_declarations_not_ready{instance="a", vhost="billing"}', values: "0x5 1x20"}
      - {series: 'rabbitmq_detailed_queue_messages_ready{instance="a", vhost="billing", queue="jobs.dead-letters"}', values: "1x20"}
      - {series: 'rabbitmq_detailed_queue_consumers{instance="a", vhost="billing", queue="jobs.dead-letters"}', values: "0x20"}
    alert_rule_test:
      - {eval_time: 10m, alertname: VirtualHostQueuesNearLimit}
      - eval_time: 12m
        alertname: VirtualHostQueuesNearLimit
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, vhost: billing}
            exp_annotations:
              summary: "The virtual host billing uses at least 90 % of max-queues. At the limit, declarations fail."
      - {eval_time: 10m, alertname: VirtualHostConnectionsNearLimit}
      - eval_time: 12m
        alertname: VirtualHostConnectionsNearLimit
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, vhost: billing}
            exp_annotations:
              summary: "The virtual host billing uses at least 90 % of max-connections. At the limit, clients cannot connect."
      - {eval_time: 10m, alertname: DeclarationsNotReady}
      - eval_time: 12m
        alertname: DeclarationsNotReady
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, vhost: billing}
            exp_annotations:
              summary: "A Queue or QueueAccess in the namespace billing is not ready. `kubectl get wq,wqa -o wide` shows the reason."
      - {eval_time: 12m, alertname: QueueHasNoConsumers}
      - eval_time: 12m
        alertname: QueueHasDeadLetters
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, vhost: billing, queue: jobs.dead-letters}
            exp_annotations:
              summary: "The queue jobs.dead-letters in billing has dead letters. `kubectl warren peek` shows them, and `replay` returns them."
