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
            exp_annotations: {summary: "No Warren operator runs. Consumers are not scaled, and statuses are not updated."}
      - {eval_time: 4m, alertname: MessageQueueDegraded}
      - eval_time: 6m
        alertname: MessageQueueDegraded
        exp_alerts:
          - exp_labels: {severity: warning, namespace: shop, messagequeue: orders}
            exp_annotations:
              summary: "The MessageQueue orders is degraded. `kubectl describe messagequeue` shows the reason and the remedy."
  - interval: 1m
    input_series:
      - {series: 'warren_operator_teams_without_broker{instance="a", reason="NotAllowed"}', values: "0x9 2x2 0x7"}
      - {series: 'warren_operator_teams_without_broker{instance="a", reason="BrokerUnavailable"}', values: "0x12 2x7"}
    alert_rule_test:
      - {eval_time: 14m, alertname: TeamsWithoutBroker}
      - eval_time: 15m
        alertname: TeamsWithoutBroker
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: "Queues or QueueAccesses cannot use their MessageQueue. `kubectl get wq,wqa --all-namespaces` shows them."
