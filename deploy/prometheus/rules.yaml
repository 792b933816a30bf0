# Broker alerts. Those that RabbitMQ's operator also has use the same name.
#
# A summary names its object and says what to do. On Kubernetes, the operator adds the MessageQueue's name,
# replaces the instance with the pod, and turns `warren` commands into `kubectl warren`, so only use commands that both have.
# Keep each expression on one line: a test checks its metrics and labels against a running broker.
# Each alert needs a runbook in docs/troubleshooting/alerts.md. The operator adds the runbook_url annotation.
groups:
  - name: warren
    rules:
      - alert: BrokerDown
        expr: min without(page) (up{job=~".*(warren|rabbitmq).*"}) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Prometheus can't scrape broker {{ $labels.instance }}. Check that the broker is running, and read its logs."
      # Pending and deleted pods aren't scrape targets. The wait leaves a first start time to get a volume and pull the image.
      - alert: BrokerHasNoPod
        expr: absent(up{job=~".*(warren|rabbitmq).*", job!~".*operator.*"})
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "Prometheus has found no broker pod for 10 minutes. Run `kubectl describe messagequeue` to see why."
      - alert: MemoryAlarm
        expr: rabbitmq_alarms_memory_used_watermark > 0
        labels: {severity: critical}
        annotations:
          summary: "Broker {{ $labels.instance }} is low on memory and is blocking publishers. Run `warren doctor` to see what uses it, or raise the memory limit."
      - alert: DiskAlarm
        expr: rabbitmq_alarms_free_disk_space_watermark > 0
        labels: {severity: critical}
        annotations:
          summary: "Broker {{ $labels.instance }} is low on disk space and is blocking publishers. Consume or purge the backlog, or grow the volume."
      - alert: VirtualHostFull
        expr: warren_vhost_blocked > 0 and warren_vhost_max_stored_bytes
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Virtual host '{{ $labels.vhost }}' has reached max-stored-bytes and rejects new messages. Consume or purge the backlog, or raise the limit."
      - alert: VirtualHostQueuesNearLimit
        expr: warren_vhost_queues / warren_vhost_max_queues >= 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Virtual host '{{ $labels.vhost }}' has used 90% of max-queues, after which declarations fail. Delete unused queues, or raise the limit."
      - alert: VirtualHostConnectionsNearLimit
        expr: warren_vhost_connections / warren_vhost_max_connections >= 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Virtual host '{{ $labels.vhost }}' has used 90% of max-connections, after which clients can't connect. Look for a connection leak, or raise the limit."
      - alert: DeclarationsNotReady
        expr: warren_vhost_declarations_not_ready > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A Queue or QueueAccess in namespace {{ $labels.vhost }} isn't ready. Run `kubectl get wq,wqa -o wide -n {{ $labels.vhost }}` to see why."
      # The increase of the counter would miss the drops before the first scrape of a new leader.
      - alert: SubscribedMessagesDropped
        expr: time() - max_over_time(warren_vhost_last_dropped_copy_timestamp_seconds[10m]) < 600
        labels: {severity: critical}
        annotations:
          summary: "Virtual host '{{ $labels.vhost }}' is at a limit and is losing messages that it subscribes to. Run `warren doctor` to see which limit."
      - alert: DeadLettersDropped
        expr: time() - max_over_time(warren_vhost_last_dropped_dead_letter_timestamp_seconds[10m]) < 600
        labels: {severity: warning}
        annotations:
          summary: "Virtual host '{{ $labels.vhost }}' is losing dead letters because no queue accepts them. Run `warren doctor` to find their source queue."
      # A new leader reports 0 in its first seconds.
      - alert: UndeliverableDeadLetters
        expr: max_over_time(warren_vhost_queues_with_undeliverable_dead_letters[2m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Dead letters or retries in virtual host '{{ $labels.vhost }}' are stuck because no queue accepts them. Run `warren doctor` to find their source queue."
      # A new volume fills quickly until the message log starts to reuse space, so wait for three hours of history.
      - alert: LowDiskWatermarkPredicted
        expr: predict_linear(rabbitmq_disk_space_available_bytes[6h], 86400) < rabbitmq_disk_space_available_limit_bytes and rabbitmq_disk_space_available_bytes > rabbitmq_disk_space_available_limit_bytes and rabbitmq_disk_space_available_bytes offset 3h
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "Broker {{ $labels.instance }} will run out of disk space within a day at the current rate. Reduce the backlog, or grow the volume."
      - alert: FileDescriptorsNearLimit
        expr: rabbitmq_process_open_fds / rabbitmq_process_max_fds > 0.8
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Broker {{ $labels.instance }} is using over 80% of its file descriptors. Look for a connection leak, or raise the limit."
      # Without the minimum rate, health probes such as `celery inspect ping` would trigger this on a quiet broker.
      - alert: HighConnectionChurn
        expr: (rate(rabbitmq_connections_opened_total[5m]) + rate(rabbitmq_connections_closed_total[5m])) / (rabbitmq_connections > 0) > 0.1 and rate(rabbitmq_connections_opened_total[5m]) > 5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Clients of broker {{ $labels.instance }} keep opening and closing connections. Look for one that connects for each message or is in a reconnect loop."
      # The metric ignores broadcasts without subscribers and replies to clients that have gone.
      - alert: UnroutableMessages
        expr: time() - max_over_time(warren_vhost_last_unroutable_message_timestamp_seconds[5m]) < 300
        labels: {severity: warning}
        annotations:
          summary: "Messages sent to exchange '{{ $labels.exchange }}' in virtual host '{{ $labels.vhost }}' are reaching no queue. Check the routing key, which the broker logs, and the bindings."
      # Only ready messages count, because Celery workers hold ETA tasks unacknowledged until they are due.
      - alert: QueueIsGrowing
        expr: (deriv(rabbitmq_detailed_queue_messages_ready[5m]) > 0) unless on(instance, vhost, queue) (warren_queue_needs_consumers == 0)
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "Queue '{{ $labels.queue }}' in virtual host '{{ $labels.vhost }}' has been growing for 30 minutes. Add consumers, or find out why they are slow."
      - alert: QueueHasNoConsumers
        expr: (rabbitmq_detailed_queue_consumers{queue!~".+[.]dead-letters"} == 0) and on(instance, vhost, queue) (rabbitmq_detailed_queue_messages_ready > 0) unless on(instance, vhost, queue) (warren_queue_needs_consumers == 0)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Queue '{{ $labels.queue }}' in virtual host '{{ $labels.vhost }}' has had messages but no consumers for 10 minutes. Check that its workers are running and can connect."
      - alert: QueueHasDeadLetters
        expr: rabbitmq_detailed_queue_messages_ready{queue=~".+[.]dead-letters"} > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Queue '{{ $labels.queue }}' in virtual host '{{ $labels.vhost }}' contains dead letters. Inspect them with `warren peek`, and retry them with `warren replay`."
      # An old message alone may be an ETA task, so the queue must also have had ready messages for the whole hour.
      - alert: QueueHasOldMessages
        expr: (warren_queue_oldest_message_age_seconds > 3600) and on(instance, vhost, queue) (rabbitmq_detailed_queue_consumers > 0) and on(instance, vhost, queue) (min_over_time(rabbitmq_detailed_queue_messages_ready[1h]) > 0) unless on(instance, vhost, queue) (warren_queue_needs_consumers == 0)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Queue '{{ $labels.queue }}' in virtual host '{{ $labels.vhost }}' has had a backlog for over an hour despite its consumers. Add consumers, or check whether they are stuck."
      - alert: BrokerRestarts
        expr: resets(rabbitmq_erlang_uptime_seconds[30m]) > 2
        labels: {severity: warning}
        annotations:
          summary: "Broker {{ $labels.instance }} has restarted at least three times in 30 minutes. Read the logs of its previous run, and check for OOM kills."
      - alert: FailedLogins
        expr: rate(rabbitmq_auth_attempts_failed_total[5m]) > 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Broker {{ $labels.instance }} is rejecting more than one login per second. Find the user and client address in its logs."
      - alert: CertificateExpiresSoon
        expr: warren_tls_certificate_not_after_seconds > 0 and warren_tls_certificate_not_after_seconds - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: "The TLS certificate of broker {{ $labels.instance }} expires within two weeks. Renew it, or check why automatic renewal is failing."
      - alert: ClientCaExpiresSoon
        expr: warren_tls_ca_not_after_seconds > 0 and warren_tls_ca_not_after_seconds - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: "A client CA that broker {{ $labels.instance }} trusts expires within two weeks. Add its successor, and reissue the client certificates."
      - alert: TlsFilesRefused
        expr: warren_tls_material_refused > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Broker {{ $labels.instance }} rejected its new TLS files and is still using the old ones. Its logs say what to fix."
      - alert: ConfigurationRefused
        expr: warren_config_refused > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Broker {{ $labels.instance }} rejected its new configuration and is still using the old one. Its logs say what to fix."
      - alert: TokenKeysCannotBeFetched
        expr: increase(warren_issuer_refresh_failures_total[15m]) > 2
        labels: {severity: warning}
        annotations:
          summary: "Broker {{ $labels.instance }} can't fetch a token issuer's signing keys and is using cached ones. Find the issuer and the error in its logs."
      - alert: TokenKeysAreOld
        expr: time() - warren_issuer_keys_timestamp_seconds > 4 * 3600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Broker {{ $labels.instance }} hasn't refreshed the keys of {{ $labels.issuer }} for four hours, and will reject its tokens after a day. Check that the issuer is reachable."
      - alert: LogLinesLost
        expr: increase(warren_log_lines_dropped_total[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "Broker {{ $labels.instance }} is dropping log lines because stderr isn't being read fast enough. Check the log collector."
      - alert: SlowDisk
        expr: histogram_quantile(0.99, rate(warren_log_sync_duration_seconds_bucket[5m])) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The p99 disk sync time of broker {{ $labels.instance }} is above 100 ms, which delays confirms. Use a faster volume."
      - alert: LogIsSaturated
        expr: rate(warren_log_busy_seconds_total[5m]) > 0.9 and rate(warren_log_sync_bytes_sum[5m]) / rate(warren_log_sync_bytes_count[5m]) > 262144
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Broker {{ $labels.instance }} is writing as fast as its disk allows. Use a faster volume, or move some queues to another broker."
      - alert: SlowCommits
        expr: histogram_quantile(0.99, rate(warren_entry_commit_duration_seconds_bucket[5m])) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The p99 commit time of broker {{ $labels.instance }} is above 100 ms. Check the network between the nodes, and each node's volume."
      - alert: CpuNearLimit
        expr: rate(warren_process_cpu_seconds_total[5m]) / warren_process_cpus > 0.8
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Broker {{ $labels.instance }} is using over 80% of its CPUs. Add CPUs, or move some queues to another broker."
      - alert: ReconnectsWouldBeSlow
        expr: (rabbitmq_connections - 2000) / warren_accept_connections_per_second > 60
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "After a restart of broker {{ $labels.instance }}, its clients would need over a minute to reconnect. Use fewer connections, or raise accept.per_second."
      - alert: ConnectionsNearLimit
        expr: warren_memory_budget_used_bytes{class="connections"} / ignoring (class) warren_memory_budget_limit_bytes{class="connections"} > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Broker {{ $labels.instance }} has used 80% of its memory budget for connections, after which logins fail. Use fewer connections, or raise the memory limit."
      - alert: GlobalParametersNearLimit
        expr: warren_global_parameters / warren_global_parameters_max > 0.8
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Broker {{ $labels.instance }} has used 80% of its global parameters, which limits the number of tenants. Assign new namespaces to another broker."
      - alert: MessagesMayBeLost
        expr: warren_problem{kind=~"messages_corrupt|records_quarantined|node_stopped|migration_loss"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Broker {{ $labels.instance }} may have lost confirmed messages ({{ $labels.kind }}). Run `warren status` to see what to do."
      - alert: NodeHasProblem
        expr: warren_problem{kind!~"messages_corrupt|records_quarantined|node_stopped|migration_loss|no_leader|no_cluster"} > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Broker {{ $labels.instance }} reports the health issue {{ $labels.kind }}. Run `warren status` to see the fix."
      # The pods of a new cluster can start minutes apart. A node's term stays 0 until it has seen an election.
      - alert: ClusterNotFormed
        expr: warren_cluster_term == 0
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "Broker {{ $labels.instance }} has been waiting to join a cluster for 10 minutes. Check that the other nodes are running and reachable."
      - alert: ClusterHasNoLeader
        expr: warren_cluster_leader_connected == 0 and warren_cluster_term > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Broker {{ $labels.instance }} can't reach a leader, so its clients are waiting. Check that a majority of the nodes is running and reachable."
      - alert: ClusterMemberMissing
        expr: warren_cluster_member_connected == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Cluster member {{ $labels.member }} isn't responding to the leader, {{ $labels.instance }}. Bring it back before another node fails."
      - alert: ClusterMemberBehind
        expr: warren_cluster_member_lag_records > 10000
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Cluster member {{ $labels.member }} is over 10,000 records behind the leader, {{ $labels.instance }}. Check its disk and network."
      - alert: BackupIsLate
        expr: warren_problem{kind="backup_failed"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The backup of broker {{ $labels.instance }} is missing recent messages. Run `warren status` to see why uploads are failing."
      - alert: BackupHasGap
        expr: increase(warren_backup_gaps_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "The backup of broker {{ $labels.instance }} has a gap that can't be restored. Check for slow uploads and for corrupt objects in the bucket."
      - alert: BackupIsUnverified
        expr: warren_problem{kind="backup_unverified"} > 0
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: "The backup of broker {{ $labels.instance }} failed verification. Run `warren status` to see why."
      - alert: StandbyFails
        expr: warren_problem{kind="restore_failed"} > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Broker {{ $labels.instance }} can't restore or follow its backup. Its logs say why."
