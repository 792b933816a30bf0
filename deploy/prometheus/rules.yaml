# Alerts for brokers. Names and meaning match the alerts of RabbitMQ's operator where it has the same alert.
# Keep each expression on one line: a test compares its metrics and labels with those of a broker.
groups:
  - name: warren
    rules:
      - alert: BrokerDown
        expr: up{job=~".*(warren|rabbitmq).*"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The broker {{ $labels.instance }} does not answer Prometheus."
      # A pod that is pending or deleted is no target. With several MessageQueues, add a rule for each.
      - alert: BrokerHasNoPod
        expr: absent(up{job=~".*(warren|rabbitmq).*", job!~".*operator.*"})
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Prometheus finds no pod of the broker. `kubectl describe messagequeue` shows the reason."
      - alert: MemoryAlarm
        expr: rabbitmq_alarms_memory_used_watermark * on(instance) group_left(rabbitmq_node) rabbitmq_identity_info{rabbitmq_endpoint="aggregated"} > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.rabbitmq_node }} is short of memory: publishers wait."
      - alert: DiskAlarm
        expr: rabbitmq_alarms_free_disk_space_watermark * on(instance) group_left(rabbitmq_node) rabbitmq_identity_info{rabbitmq_endpoint="aggregated"} > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.rabbitmq_node }} is short of disk space: publishers wait."
      - alert: VirtualHostFull
        expr: warren_vhost_blocked > 0 and warren_vhost_max_stored_bytes
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The virtual host {{ $labels.vhost }} has reached max-stored-bytes and refuses new messages."
      - alert: VirtualHostQueuesNearLimit
        expr: warren_vhost_queues / warren_vhost_max_queues >= 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The virtual host {{ $labels.vhost }} uses at least 90 % of max-queues. At the limit, declarations fail."
      - alert: VirtualHostConnectionsNearLimit
        expr: warren_vhost_connections / warren_vhost_max_connections >= 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The virtual host {{ $labels.vhost }} uses at least 90 % of max-connections. At the limit, clients cannot connect."
      - alert: DeclarationsNotReady
        expr: warren_vhost_declarations_not_ready > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A Queue or QueueAccess in the namespace {{ $labels.vhost }} is not ready. `kubectl get wq,wqa -o wide` shows the reason."
      # The increase of the counter would miss the drops before the first scrape of a new leader.
      - alert: SubscribedMessagesDropped
        expr: time() - max_over_time(warren_vhost_last_dropped_copy_timestamp_seconds[10m]) < 600
        labels: {severity: critical}
        annotations:
          summary: "The virtual host {{ $labels.vhost }} loses messages of its subscriptions at a limit. `kubectl warren doctor` shows the remedy."
      - alert: DeadLettersDropped
        expr: time() - max_over_time(warren_vhost_last_dropped_dead_letter_timestamp_seconds[10m]) < 600
        labels: {severity: warning}
        annotations:
          summary: "The virtual host {{ $labels.vhost }} loses dead letters that no queue accepts. `kubectl warren doctor` names their queue."
      # A new leader reports 0 in its first seconds.
      - alert: UndeliverableDeadLetters
        expr: max_over_time(warren_vhost_queues_with_undeliverable_dead_letters[2m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Dead letters or retries in the virtual host {{ $labels.vhost }} wait for a queue that accepts them. `kubectl warren doctor` names their queue."
      - alert: LowDiskWatermarkPredicted
        expr: predict_linear(rabbitmq_disk_space_available_bytes[6h], 86400) < rabbitmq_disk_space_available_limit_bytes and rabbitmq_disk_space_available_bytes > rabbitmq_disk_space_available_limit_bytes
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} will raise the disk alarm within a day if free space keeps shrinking at this rate."
      - alert: FileDescriptorsNearLimit
        expr: rabbitmq_process_open_fds / rabbitmq_process_max_fds > 0.8
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses more than 80 % of its file descriptors."
      - alert: HighConnectionChurn
        expr: (rate(rabbitmq_connections_opened_total[5m]) + rate(rabbitmq_connections_closed_total[5m])) / (rabbitmq_connections > 0) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "More than 10 % of the connections to {{ $labels.instance }} open or close each second."
      - alert: UnroutableMessages
        expr: time() - max_over_time(warren_vhost_last_unroutable_message_timestamp_seconds[5m]) < 300
        labels: {severity: warning}
        annotations:
          summary: "Clients of the virtual host {{ $labels.vhost }} publish messages that match no queue."
      - alert: QueueIsGrowing
        expr: deriv(rabbitmq_detailed_queue_messages[5m]) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The queue {{ $labels.queue }} in {{ $labels.vhost }} has grown for half an hour."
      - alert: QueueHasNoConsumers
        expr: (rabbitmq_detailed_queue_consumers{queue!~".+[.]dead-letters"} == 0) and on(instance, vhost, queue) (rabbitmq_detailed_queue_messages_ready > 0)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The queue {{ $labels.queue }} in {{ $labels.vhost }} has messages and no consumers."
      - alert: QueueHasDeadLetters
        expr: rabbitmq_detailed_queue_messages_ready{queue=~".+[.]dead-letters"} > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The queue {{ $labels.queue }} in {{ $labels.vhost }} has dead letters. `kubectl warren peek` shows them, and `replay` returns them."
      # Without consumers, QueueHasNoConsumers fires.
      - alert: QueueHasOldMessages
        expr: (warren_queue_oldest_message_age_seconds > 3600) and on(instance, vhost, queue) (rabbitmq_detailed_queue_consumers > 0)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The queue {{ $labels.queue }} in {{ $labels.vhost }} has consumers, and a message that is more than an hour old."
      - alert: BrokerRestarts
        expr: resets(rabbitmq_erlang_uptime_seconds[30m]) > 2
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has started more than twice in half an hour."
      - alert: FailedLogins
        expr: rate(rabbitmq_auth_attempts_failed_total[5m]) > 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} refuses more than one login a second."
      - alert: CertificateExpiresSoon
        expr: warren_tls_certificate_not_after_seconds > 0 and warren_tls_certificate_not_after_seconds - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires within two weeks."
      - alert: ClientCaExpiresSoon
        expr: warren_tls_ca_not_after_seconds > 0 and warren_tls_ca_not_after_seconds - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: "A CA for the clients of {{ $labels.instance }} expires within two weeks."
      - alert: TlsFilesRefused
        expr: warren_tls_material_refused > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} refuses its changed TLS files and uses the previous ones."
      - alert: ConfigurationRefused
        expr: warren_config_refused > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} refuses its changed configuration file and uses the previous settings."
      - alert: TokenKeysCannotBeFetched
        expr: increase(warren_issuer_refresh_failures_total[15m]) > 2
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot fetch the keys of a token issuer and uses the previous ones."
      - alert: TokenKeysAreOld
        expr: time() - warren_issuer_keys_timestamp_seconds > 4 * 3600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has not fetched the keys of {{ $labels.issuer }} for four hours. After a day it refuses this issuer's tokens."
      - alert: LogLinesLost
        expr: increase(warren_log_lines_dropped_total[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} drops log lines, because its standard error is not read fast enough."
      - alert: SlowDisk
        expr: histogram_quantile(0.99, rate(warren_log_sync_duration_seconds_bucket[5m])) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "1 % of the disk syncs of {{ $labels.instance }} take more than 100 ms."
      # docs/capacity.md explains the next six alerts and their remedies.
      - alert: LogIsSaturated
        expr: rate(warren_log_busy_seconds_total[5m]) > 0.9 and rate(warren_log_sync_bytes_sum[5m]) / rate(warren_log_sync_bytes_count[5m]) > 262144
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} writes large batches to its log without a pause. Use a faster volume or another broker."
      - alert: SlowCommits
        expr: histogram_quantile(0.99, rate(warren_entry_commit_duration_seconds_bucket[5m])) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "1 % of the commits of {{ $labels.instance }} take more than 100 ms. Check the network and the volumes of all nodes."
      - alert: CpuNearLimit
        expr: rate(warren_process_cpu_seconds_total[5m]) / warren_process_cpus > 0.8
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses more than 80 % of its CPUs. Add CPUs or another broker."
      - alert: ReconnectsWouldBeSlow
        expr: (rabbitmq_connections - 2000) / warren_accept_connections_per_second > 60
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The clients of {{ $labels.instance }} would need more than a minute to reconnect. Use fewer connections or raise accept.per_second."
      - alert: ConnectionsNearLimit
        expr: warren_connection_memory_bytes / warren_connection_memory_limit_bytes > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The connections of {{ $labels.instance }} use more than 80 % of the memory at which logins are refused. Use fewer connections or raise the memory limit."
      - alert: GlobalParametersNearLimit
        expr: warren_global_parameters / warren_global_parameters_max > 0.8
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses more than 80 % of its global parameters. Assign new namespaces to another broker."
      - alert: MessagesMayBeLost
        expr: warren_problem{kind=~"messages_damaged|records_set_aside|node_stopped|migration_loss"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} reports that confirmed messages may be lost ({{ $labels.kind }}). Run `warren status` to see what to do."
      - alert: NodeHasProblem
        expr: warren_problem{kind!~"messages_damaged|records_set_aside|node_stopped|migration_loss"} > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has the problem {{ $labels.kind }}. `warren status` shows the remedy."
      - alert: ClusterHasNoLeader
        expr: warren_cluster_leader_connected == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} does not reach a leader: its clients wait."
      - alert: ClusterMemberMissing
        expr: warren_cluster_member_connected == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The cluster member {{ $labels.member }} does not answer the leader {{ $labels.instance }}."
      - alert: ClusterMemberBehind
        expr: warren_cluster_member_lag_records > 10000
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The cluster member {{ $labels.member }} has lacked more than 10,000 records for 15 minutes."
      - alert: BackupIsLate
        expr: warren_problem{kind="backup_failed"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The backup of {{ $labels.instance }} lacks recent messages. `warren backup status` shows the reason."
      - alert: BackupHasGap
        expr: increase(warren_backup_gaps_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "The backup of {{ $labels.instance }} has lost moments, because its uploads were too slow or the bucket was damaged."
      - alert: BackupIsUnverified
        expr: warren_problem{kind="backup_unverified"} > 0
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: "The verification of the backup of {{ $labels.instance }} fails. `warren status` shows the reason."
      - alert: StandbyFails
        expr: warren_problem{kind="restore_failed"} > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot follow or restore its backup, or waits beside one. Its log shows the reason."
