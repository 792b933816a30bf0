# Run by `promtool test rules operator_test.yaml`.
rule_files: [../../charts/warren/alerts.yaml]
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      - {series: 'warren_operator_leader{instance="a"}', values: "1x10 stale"}
      - {series: 'warren_operator_leader{instance="b"}', values: "0x30"}
      - {series: 'warren_operator_message_queue_degraded{instance="a", namespace="shop", messagequeue="orders", reason="NoLeader"}', values: "1x2 stale"}
      - {series: 'warren_operator_message_queue_degraded{instance="a", namespace="shop", messagequeue="orders", reason="BrokerFailed"}', values: "_x3 1x7"}
    alert_rule_test:
      - {eval_time: 14m, alertname: WarrenOperatorDown}
      - eval_time: 17m
        alertname: WarrenOperatorDown
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations: {summary: "No Warren operator is active, so autoscaling and status updates have stopped. Check the operator's pods and logs."}
      - {eval_time: 4m, alertname: MessageQueueDegraded}
      - eval_time: 6m
        alertname: MessageQueueDegraded
        exp_alerts:
          - exp_labels: {severity: warning, namespace: shop, messagequeue: orders}
            exp_annotations:
              summary: "MessageQueue shop/orders is degraded. Run `kubectl describe mq orders -n shop` to see the cause and the fix."
  - interval: 1m
    input_series:
      - {series: 'warren_operator_tenant_without_broker{namespace="billing", messagequeue="shared.platform", reason="NotAllowed"}', values: "_x10 1x2 stale"}
      - {series: 'warren_operator_tenant_without_broker{namespace="billing", messagequeue="shared.platform", reason="BrokerUnavailable"}', values: "_x13 1x7"}
    alert_rule_test:
      - {eval_time: 14m, alertname: TenantWithoutBroker}
      - eval_time: 15m
        alertname: TenantWithoutBroker
        exp_alerts:
          - exp_labels: {severity: warning, namespace: billing, messagequeue: shared.platform}
            exp_annotations:
              summary: "Namespace billing can't use MessageQueue shared.platform. Run `kubectl get wq,wqa -o wide -n billing` to see why."
  - interval: 1m
    input_series:
      - {series: 'warren_operator_consumer_warning{namespace="shop", messagequeue="orders", consumer="celery", workload="Deployment/celery", reason="EarlyAcknowledgements"}', values: "1x5"}
      - {series: 'warren_operator_consumer_warning{namespace="shop", messagequeue="orders", consumer="reports", workload="Deployment/reports", reason="GracePeriodTooShort"}', values: "1x5"}
      - {series: 'warren_operator_consumer_warning{namespace="shop", messagequeue="orders", consumer="videos", workload="Deployment/videos", reason="ConsumerTimedOut"}', values: "1x5"}
    alert_rule_test:
      - eval_time: 2m
        alertname: JobsAtRisk
        exp_alerts:
          - exp_labels: {severity: warning, namespace: shop, messagequeue: orders, consumer: reports, workload: Deployment/reports, reason: GracePeriodTooShort}
            exp_annotations:
              summary: "Jobs of Deployment/reports (consumer 'reports' of MessageQueue orders) in namespace shop outlast the pod's grace period, so a rollout or eviction would interrupt them. Raise terminationGracePeriodSeconds."
          - exp_labels: {severity: warning, namespace: shop, messagequeue: orders, consumer: videos, workload: Deployment/videos, reason: ConsumerTimedOut}
            exp_annotations:
              summary: "Jobs of Deployment/videos (consumer 'videos' of MessageQueue orders) in namespace shop outlast the consumer timeout, so they run twice. Raise consumer-timeout in the queue's policy."
  - interval: 1m
    input_series:
      # Misses drainWithin.
      - {series: 'warren_operator_consumer_reason{namespace="shop", messagequeue="orders", consumer="late", workload="Deployment/late", reason="MaxReplicas"}', values: "1x20"}
      - {series: 'warren_operator_consumer_messages_ready{namespace="shop", messagequeue="orders", consumer="late", workload="Deployment/late"}', values: "50x20"}
      - {series: 'warren_operator_consumer_oldest_message_age_seconds{namespace="shop", messagequeue="orders", consumer="late", workload="Deployment/late"}', values: "90x20"}
      - {series: 'warren_operator_consumer_drain_within_seconds{namespace="shop", messagequeue="orders", consumer="late", workload="Deployment/late"}', values: "30x20"}
      # Misses depthPerReplica.
      - {series: 'warren_operator_consumer_reason{namespace="shop", messagequeue="orders", consumer="deep", workload="Deployment/deep", reason="MaxReplicas"}', values: "1x20"}
      - {series: 'warren_operator_consumer_messages_ready{namespace="shop", messagequeue="orders", consumer="deep", workload="Deployment/deep"}', values: "50x20"}
      - {series: 'warren_operator_consumer_oldest_message_age_seconds{namespace="shop", messagequeue="orders", consumer="deep", workload="Deployment/deep"}', values: "5x20"}
      # At the maximum, but on time.
      - {series: 'warren_operator_consumer_reason{namespace="shop", messagequeue="orders", consumer="busy", workload="Deployment/busy", reason="MaxReplicas"}', values: "1x20"}
      - {series: 'warren_operator_consumer_messages_ready{namespace="shop", messagequeue="orders", consumer="busy", workload="Deployment/busy"}', values: "50x20"}
      - {series: 'warren_operator_consumer_oldest_message_age_seconds{namespace="shop", messagequeue="orders", consumer="busy", workload="Deployment/busy"}', values: "20x20"}
      - {series: 'warren_operator_consumer_drain_within_seconds{namespace="shop", messagequeue="orders", consumer="busy", workload="Deployment/busy"}', values: "30x20"}
      # Only holds ETA tasks.
      - {series: 'warren_operator_consumer_reason{namespace="shop", messagequeue="orders", consumer="eta", workload="Deployment/eta", reason="MaxReplicas"}', values: "1x20"}
      - {series: 'warren_operator_consumer_messages_ready{namespace="shop", messagequeue="orders", consumer="eta", workload="Deployment/eta"}', values: "0x20"}
      - {series: 'warren_operator_consumer_oldest_message_age_seconds{namespace="shop", messagequeue="orders", consumer="eta", workload="Deployment/eta"}', values: "900x20"}
      - {series: 'warren_operator_consumer_drain_within_seconds{namespace="shop", messagequeue="orders", consumer="eta", workload="Deployment/eta"}', values: "30x20"}
      # Late on purpose.
      - {series: 'warren_operator_consumer_reason{namespace="shop", messagequeue="orders", consumer="paused", workload="Deployment/paused", reason="Paused"}', values: "1x20"}
      - {series: 'warren_operator_consumer_messages_ready{namespace="shop", messagequeue="orders", consumer="paused", workload="Deployment/paused"}', values: "50x20"}
      - {series: 'warren_operator_consumer_oldest_message_age_seconds{namespace="shop", messagequeue="orders", consumer="paused", workload="Deployment/paused"}', values: "900x20"}
      - {series: 'warren_operator_consumer_drain_within_seconds{namespace="shop", messagequeue="orders", consumer="paused", workload="Deployment/paused"}', values: "30x20"}
    alert_rule_test:
      - {eval_time: 14m, alertname: ConsumerAtMaxReplicas}
      - eval_time: 15m
        alertname: ConsumerAtMaxReplicas
        exp_alerts:
          - exp_labels: {severity: warning, namespace: shop, messagequeue: orders, consumer: late, workload: Deployment/late}
            exp_annotations:
              summary: "Deployment/late (consumer 'late' of MessageQueue orders) in namespace shop has been at maxReplicas for 15 minutes and still can't keep up. Raise maxReplicas, or make the jobs faster."
          - exp_labels: {severity: warning, namespace: shop, messagequeue: orders, consumer: deep, workload: Deployment/deep}
            exp_annotations:
              summary: "Deployment/deep (consumer 'deep' of MessageQueue orders) in namespace shop has been at maxReplicas for 15 minutes and still can't keep up. Raise maxReplicas, or make the jobs faster."
