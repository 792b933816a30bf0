# Run by `promtool test rules rules_test.yaml`.
rule_files: [rules.yaml]
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      - {series: 'up{job="warren", instance="a"}', values: "1 1 0 0 0 0"}
      - {series: 'rabbitmq_alarms_free_disk_space_watermark{instance="a"}', values: "0 0 1 1 1 1"}
      - {series: 'rabbitmq_alarms_memory_used_watermark{instance="a"}', values: "0 0 0 0 0 0"}
    alert_rule_test:
      - {eval_time: 1m, alertname: BrokerDown}
      - eval_time: 4m
        alertname: BrokerDown
        exp_alerts:
          - exp_labels: {severity: critical, job: warren, instance: a}
            exp_annotations: {summary: "Prometheus can't scrape broker a. Check that the broker is running, and read its logs."}
      - {eval_time: 1m, alertname: DiskAlarm}
      - eval_time: 3m
        alertname: DiskAlarm
        exp_alerts:
          - exp_labels: {severity: critical, instance: a}
            exp_annotations: {summary: "Broker a is low on disk space and is blocking publishers. Consume or purge the backlog, or grow the volume."}
      - {eval_time: 5m, alertname: MemoryAlarm}
  - interval: 1m
    input_series:
      - {series: 'rabbitmq_alarms_memory_used_watermark{instance="a"}', values: "0 1"}
    alert_rule_test:
      - eval_time: 1m
        alertname: MemoryAlarm
        exp_alerts:
          - exp_labels: {severity: critical, instance: a}
            exp_annotations: {summary: "Broker a is low on memory and is blocking publishers. Run `warren doctor` to see what uses it, or raise the memory limit."}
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
            exp_annotations: {summary: "Virtual host 'shop' has reached max-stored-bytes and rejects new messages. Consume or purge the backlog, or raise the limit."}
  - interval: 1m
    input_series:
      - {series: 'rabbitmq_disk_space_available_bytes{instance="a"}', values: "10000000+0x360 10000000-40000x180"}
      - {series: 'rabbitmq_disk_space_available_limit_bytes{instance="a"}', values: "1000000x540"}
      - {series: 'rabbitmq_process_open_fds{instance="a"}', values: "81x540"}
      - {series: 'rabbitmq_process_max_fds{instance="a"}', values: "100x540"}
      - {series: 'rabbitmq_connections{instance="a"}', values: "10x540"}
      - {series: 'rabbitmq_connections_opened_total{instance="a"}', values: "0+600x540"}
      - {series: 'rabbitmq_connections_closed_total{instance="a"}', values: "0+600x540"}
    alert_rule_test:
      - {eval_time: 5h, alertname: LowDiskWatermarkPredicted}
      - eval_time: 9h
        alertname: LowDiskWatermarkPredicted
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations: {summary: "Broker a will run out of disk space within a day at the current rate. Reduce the backlog, or grow the volume."}
      - eval_time: 30m
        alertname: FileDescriptorsNearLimit
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations: {summary: "Broker a is using over 80% of its file descriptors. Look for a connection leak, or raise the limit."}
      - eval_time: 30m
        alertname: HighConnectionChurn
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations: {summary: "Clients of broker a keep opening and closing connections. Look for one that connects for each message or is in a reconnect loop."}
  - interval: 1m
    input_series:
      - {series: 'warren_vhost_last_unroutable_message_timestamp_seconds{instance="a", vhost="shop", exchange="orders"}', values: "_x7 400x20"}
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
          - exp_labels: {severity: warning, instance: a, vhost: shop, exchange: orders}
            exp_annotations: {summary: "Messages sent to exchange 'orders' in virtual host 'shop' are reaching no queue. Check the routing key, which the broker logs, and the bindings."}
      - eval_time: 10m
        alertname: BrokerRestarts
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations: {summary: "Broker a has restarted at least three times in 30 minutes. Read the logs of its previous run, and check for OOM kills."}
      - eval_time: 15m
        alertname: FailedLogins
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations: {summary: "Broker a is rejecting more than one login per second. Find the user and client address in its logs."}
      - eval_time: 10m
        alertname: TokenKeysCannotBeFetched
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations: {summary: "Broker a can't fetch a token issuer's signing keys and is using cached ones. Find the issuer and the error in its logs."}
      - eval_time: 8m
        alertname: LogLinesLost
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations: {summary: "Broker a is dropping log lines because stderr isn't being read fast enough. Check the log collector."}
      - eval_time: 5m
        alertname: TlsFilesRefused
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations: {summary: "Broker a rejected its new TLS files and is still using the old ones. Its logs say what to fix."}
      - eval_time: 5m
        alertname: ConfigurationRefused
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations: {summary: "Broker a rejected its new configuration and is still using the old one. Its logs say what to fix."}
      - eval_time: 5m
        alertname: CertificateExpiresSoon
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations: {summary: "The TLS certificate of broker a expires within two weeks. Renew it, or check why automatic renewal is failing."}
      - eval_time: 20m
        alertname: ClientCaExpiresSoon
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations: {summary: "A client CA that broker a trusts expires within two weeks. Add its successor, and reissue the client certificates."}
      - eval_time: 20m
        alertname: SlowDisk
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations: {summary: "The p99 disk sync time of broker a is above 100 ms, which delays confirms. Use a faster volume."}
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
            exp_annotations: {summary: "Broker a hasn't refreshed the keys of https://old for four hours, and will reject its tokens after a day. Check that the issuer is reachable."}
  - interval: 1m
    input_series:
      - {series: 'rabbitmq_detailed_queue_messages_ready{instance="a", vhost="/", queue="stays"}', values: "10x60"}
      - {series: 'rabbitmq_detailed_queue_messages_ready{instance="a", vhost="/", queue="grows"}', values: "0+10x60"}
      - {series: 'warren_queue_needs_consumers{instance="a", vhost="/", queue="grows"}', values: "1x60"}
      - {series: 'warren_queue_needs_consumers{instance="a", vhost="/", queue="stays"}', values: "1x60"}
      - {series: 'rabbitmq_detailed_queue_consumers{instance="a", vhost="/", queue="stays"}', values: "0x60"}
      - {series: 'rabbitmq_detailed_queue_consumers{instance="a", vhost="/", queue="grows"}', values: "1x60"}
    alert_rule_test:
      - eval_time: 50m
        alertname: QueueIsGrowing
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, vhost: /, queue: grows}
            exp_annotations: {summary: "Queue 'grows' in virtual host '/' has been growing for 30 minutes. Add consumers, or find out why they are slow."}
      - eval_time: 30m
        alertname: QueueHasNoConsumers
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, vhost: /, queue: stays}
            exp_annotations: {summary: "Queue 'stays' in virtual host '/' has had messages but no consumers for 10 minutes. Check that its workers are running and can connect."}
  - interval: 1m
    input_series:
      - {series: 'warren_queue_oldest_message_age_seconds{instance="a", vhost="/", queue="stuck"}', values: "0+60x90"}
      - {series: 'warren_queue_oldest_message_age_seconds{instance="a", vhost="/", queue="dead"}', values: "0+60x90"}
      - {series: 'rabbitmq_detailed_queue_messages_ready{instance="a", vhost="/", queue="stuck"}', values: "5x90"}
      - {series: 'rabbitmq_detailed_queue_messages_ready{instance="a", vhost="/", queue="dead"}', values: "5x90"}
      - {series: 'rabbitmq_detailed_queue_consumers{instance="a", vhost="/", queue="stuck"}', values: "1x90"}
      - {series: 'rabbitmq_detailed_queue_consumers{instance="a", vhost="/", queue="dead"}', values: "0x90"}
    alert_rule_test:
      - {eval_time: 60m, alertname: QueueHasOldMessages}
      - eval_time: 70m
        alertname: QueueHasOldMessages
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, vhost: /, queue: stuck}
            exp_annotations: {summary: "Queue 'stuck' in virtual host '/' has had a backlog for over an hour despite its consumers. Add consumers, or check whether they are stuck."}
  - interval: 1m
    input_series:
      - {series: 'warren_problem{instance="a", kind="volume_full"}', values: "0x9 1x20"}
      - {series: 'warren_problem{instance="a", kind="records_quarantined"}', values: "0x9 1x20"}
    alert_rule_test:
      - eval_time: 12m
        alertname: MessagesMayBeLost
        exp_alerts:
          - exp_labels: {severity: critical, instance: a, kind: records_quarantined}
            exp_annotations: {summary: "Broker a may have lost confirmed messages (records_quarantined). Run `warren status` to see what to do."}
      - {eval_time: 9m, alertname: NodeHasProblem}
      - eval_time: 12m
        alertname: NodeHasProblem
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, kind: volume_full}
            exp_annotations: {summary: "Broker a reports the health issue volume_full. Run `warren status` to see the fix."}
  - interval: 1m
    input_series:
      - {series: 'warren_cluster_term{instance="follower"}', values: "1x30"}
      - {series: 'warren_cluster_term{instance="new"}', values: "0x30"}
      - {series: 'warren_cluster_leader_connected{instance="new"}', values: "0x30"}
      - {series: 'warren_cluster_leader_connected{instance="leader"}', values: "1x30"}
      - {series: 'warren_cluster_leader_connected{instance="follower"}', values: "1x9 0x20"}
      - {series: 'warren_cluster_member_connected{instance="leader", member="b"}', values: "1x30"}
      - {series: 'warren_cluster_member_connected{instance="leader", member="c"}', values: "1x9 0x20"}
      - {series: 'warren_cluster_member_lag_records{instance="leader", member="b"}', values: "20x30"}
      - {series: 'warren_cluster_member_lag_records{instance="leader", member="c"}', values: "20x9 20000x20"}
    alert_rule_test:
      - eval_time: 12m
        alertname: ClusterNotFormed
        exp_alerts:
          - exp_labels: {severity: critical, instance: new}
            exp_annotations: {summary: "Broker new has been waiting to join a cluster for 10 minutes. Check that the other nodes are running and reachable."}
      - {eval_time: 9m, alertname: ClusterHasNoLeader}
      - eval_time: 12m
        alertname: ClusterHasNoLeader
        exp_alerts:
          - exp_labels: {severity: critical, instance: follower}
            exp_annotations: {summary: "Broker follower can't reach a leader, so its clients are waiting. Check that a majority of the nodes is running and reachable."}
      - {eval_time: 12m, alertname: ClusterMemberMissing}
      - eval_time: 16m
        alertname: ClusterMemberMissing
        exp_alerts:
          - exp_labels: {severity: warning, instance: leader, member: c}
            exp_annotations: {summary: "Cluster member c isn't responding to the leader, leader. Bring it back before another node fails."}
      - {eval_time: 20m, alertname: ClusterMemberBehind}
      - eval_time: 27m
        alertname: ClusterMemberBehind
        exp_alerts:
          - exp_labels: {severity: warning, instance: leader, member: c}
            exp_annotations: {summary: "Cluster member c is over 10,000 records behind the leader, leader. Check its disk and network."}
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
            exp_annotations: {summary: "The backup of broker a is missing recent messages. Run `warren status` to see why uploads are failing."}
      - {eval_time: 9m, alertname: BackupHasGap}
      - eval_time: 12m
        alertname: BackupHasGap
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations: {summary: "The backup of broker a has a gap that can't be restored. Check for slow uploads and for corrupt objects in the bucket."}
      - {eval_time: 20m, alertname: BackupIsUnverified}
      - eval_time: 26m
        alertname: BackupIsUnverified
        exp_alerts:
          - exp_labels: {severity: critical, instance: a, kind: backup_unverified}
            exp_annotations: {summary: "The backup of broker a failed verification. Run `warren status` to see why."}
      - {eval_time: 12m, alertname: StandbyFails}
      - eval_time: 16m
        alertname: StandbyFails
        exp_alerts:
          - exp_labels: {severity: critical, instance: standby, kind: restore_failed}
            exp_annotations: {summary: "Broker standby can't restore or follow its backup. Its logs say why."}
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
      - {series: 'warren_memory_budget_used_bytes{class="connections", instance="a"}', values: "60000000x30"}
      - {series: 'warren_memory_budget_used_bytes{class="connections", instance="b"}', values: "60000000x30"}
      - {series: 'warren_memory_budget_limit_bytes{class="connections", instance="a"}', values: "64000000x30"}
      - {series: 'warren_memory_budget_limit_bytes{class="connections", instance="b"}', values: "128000000x30"}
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
            exp_annotations: {summary: "Broker a is writing as fast as its disk allows. Use a faster volume, or move some queues to another broker."}
      - eval_time: 25m
        alertname: SlowCommits
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations: {summary: "The p99 commit time of broker a is above 100 ms. Check the network between the nodes, and each node's volume."}
      - eval_time: 25m
        alertname: CpuNearLimit
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations: {summary: "Broker a is using over 80% of its CPUs. Add CPUs, or move some queues to another broker."}
      - eval_time: 25m
        alertname: ReconnectsWouldBeSlow
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations: {summary: "After a restart of broker a, its clients would need over a minute to reconnect. Use fewer connections, or raise accept.per_second."}
      - eval_time: 25m
        alertname: ConnectionsNearLimit
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations: {summary: "Broker a has used 80% of its memory budget for connections, after which logins fail. Use fewer connections, or raise the memory limit."}
      - eval_time: 25m
        alertname: GlobalParametersNearLimit
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations: {summary: "Broker a has used 80% of its global parameters, which limits the number of tenants. Assign new namespaces to another broker."}
  - interval: 1m
    input_series:
      - {series: 'up{job="warren-broker", instance="a"}', values: "1 1 1 stale"}
      - {series: 'up{job="warren-operator", instance="b"}', values: "1x10"}
      - {series: 'rabbitmq_detailed_queue_messages_ready{instance="a", vhost="/", queue="new"}', values: "0+5x40"}
    alert_rule_test:
      - {eval_time: 12m, alertname: BrokerHasNoPod}
      - eval_time: 14m
        alertname: BrokerHasNoPod
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations: {summary: "Prometheus has found no broker pod for 10 minutes. Run `kubectl describe messagequeue` to see why."}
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
              summary: "Virtual host 'billing' is at a limit and is losing messages that it subscribes to. Run `warren doctor` to see which limit."
      - eval_time: 29m
        alertname: SubscribedMessagesDropped
        exp_alerts:
          - exp_labels: {severity: critical, instance: a, vhost: billing}
            exp_annotations:
              summary: "Virtual host 'billing' is at a limit and is losing messages that it subscribes to. Run `warren doctor` to see which limit."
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
              summary: "Virtual host 'billing' is losing dead letters because no queue accepts them. Run `warren doctor` to find their source queue."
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
              summary: "Dead letters or retries in virtual host 'billing' are stuck because no queue accepts them. Run `warren doctor` to find their source queue."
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
              summary: "Virtual host 'billing' has used 90% of max-queues, after which declarations fail. Delete unused queues, or raise the limit."
      - {eval_time: 10m, alertname: VirtualHostConnectionsNearLimit}
      - eval_time: 12m
        alertname: VirtualHostConnectionsNearLimit
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, vhost: billing}
            exp_annotations:
              summary: "Virtual host 'billing' has used 90% of max-connections, after which clients can't connect. Look for a connection leak, or raise the limit."
      - {eval_time: 10m, alertname: DeclarationsNotReady}
      - eval_time: 12m
        alertname: DeclarationsNotReady
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, vhost: billing}
            exp_annotations:
              summary: "A Queue or QueueAccess in namespace billing isn't ready. Run `kubectl get wq,wqa -o wide -n billing` to see why."
      - {eval_time: 12m, alertname: QueueHasNoConsumers}
      - eval_time: 12m
        alertname: QueueHasDeadLetters
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, vhost: billing, queue: jobs.dead-letters}
            exp_annotations:
              summary: "Queue 'jobs.dead-letters' in virtual host 'billing' contains dead letters. Inspect them with `warren peek`, and retry them with `warren replay`."
  # A healthy Celery application fires nothing.
  - interval: 1m
    input_series:
      - {series: 'up{job="warren", instance="a"}', values: "1x120"}
      # Workers hold more and more ETA tasks, while other tasks come in bursts.
      - {series: 'rabbitmq_detailed_queue_messages{instance="a", vhost="/", queue="celery"}', values: "0+10x120"}
      - {series: 'rabbitmq_detailed_queue_messages_ready{instance="a", vhost="/", queue="celery"}', values: "0x70 20x15 0x35"}
      - {series: 'rabbitmq_detailed_queue_consumers{instance="a", vhost="/", queue="celery"}', values: "1x120"}
      - {series: 'warren_queue_oldest_message_age_seconds{instance="a", vhost="/", queue="celery"}', values: "0+60x120"}
      - {series: 'warren_queue_needs_consumers{instance="a", vhost="/", queue="celery"}', values: "1x120"}
      # Native delayed delivery parks tasks in queues without consumers.
      - {series: 'rabbitmq_detailed_queue_messages_ready{instance="a", vhost="/", queue="celery_delayed_13"}', values: "1+1x120"}
      - {series: 'rabbitmq_detailed_queue_consumers{instance="a", vhost="/", queue="celery_delayed_13"}', values: "0x120"}
      - {series: 'warren_queue_needs_consumers{instance="a", vhost="/", queue="celery_delayed_13"}', values: "0x120"}
      # Liveness probes open connections.
      - {series: 'rabbitmq_connections{instance="a"}', values: "3x120"}
      - {series: 'rabbitmq_connections_opened_total{instance="a"}', values: "0+24x120"}
      - {series: 'rabbitmq_connections_closed_total{instance="a"}', values: "0+24x120"}
    promql_expr_test:
      - {expr: 'count_over_time(ALERTS{alertstate="firing"}[1d])', eval_time: 2h, exp_samples: []}
  # Neither does a first start: the pod appears after 5 minutes and its peers 5 minutes later, and the message log allocates space.
  - interval: 1m
    input_series:
      - {series: 'up{job="warren", instance="a"}', values: "_x5 1x115"}
      - {series: 'warren_cluster_term{instance="a"}', values: "_x5 0x4 1x110"}
      - {series: 'warren_cluster_leader_connected{instance="a"}', values: "_x5 0x4 1x110"}
      - {series: 'warren_problem{instance="a", kind="no_leader"}', values: "_x5 1x4 0x110"}
      - {series: 'rabbitmq_disk_space_available_bytes{instance="a"}', values: "_x5 1000-10x20 800x94"}
      - {series: 'rabbitmq_disk_space_available_limit_bytes{instance="a"}', values: "_x5 100x115"}
    promql_expr_test:
      - {expr: 'count_over_time(ALERTS{alertstate="firing"}[1d])', eval_time: 2h, exp_samples: []}
