# Alerts for the operator. templates/prometheusrule.yaml contains them, and deploy/prometheus/operator_test.yaml tests them.
groups:
  - name: warren-operator
    rules:
      - alert: WarrenOperatorDown
        expr: absent(warren_operator_leader == 1)
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "No Warren operator runs. Consumers are not scaled, and statuses are not updated."
      # With the label `reason`, each change of the reason would restart the wait.
      - alert: MessageQueueDegraded
        expr: max by (namespace, messagequeue) (warren_operator_message_queue_degraded) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The MessageQueue {{ $labels.messagequeue }} is degraded. `kubectl describe messagequeue` shows the reason and the remedy."
      # The alerts of a broker are deleted with its MessageQueue. One that is stopped or selects the wrong namespaces is not degraded.
      - alert: TeamsWithoutBroker
        expr: max(warren_operator_teams_without_broker) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Queues or QueueAccesses cannot use their MessageQueue. `kubectl get wq,wqa --all-namespaces` shows them."
