# Tests of the PrometheusRule that the operator makes of deploy/samples/messagequeue-all-fields.yaml.
rule_files: [rules.yaml]
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      - {series: 'up{namespace="default", service="orders-nodes", instance="a"}', values: "1x10 stale"}
      - {series: 'up{namespace="other", service="orders-nodes", instance="b", job="warren-broker"}', values: "1x20"}
      - {series: 'warren_vhost_predeclared{namespace="default", service="orders-nodes", instance="a", vhost="billing"}', values: "1x10"}
      - {series: 'warren_vhost_blocked{namespace="default", service="orders-nodes", instance="a", vhost="billing"}', values: "1x10"}
      - {series: 'warren_vhost_max_stored_bytes{namespace="default", service="orders-nodes", instance="a", vhost="billing"}', values: "1x10"}
      - {series: 'warren_vhost_blocked{namespace="default", service="orders-nodes", instance="a", vhost="own"}', values: "1x10"}
      - {series: 'warren_vhost_max_stored_bytes{namespace="default", service="orders-nodes", instance="a", vhost="own"}', values: "1x10"}
    alert_rule_test:
      - eval_time: 8m
        alertname: VirtualHostFull
        exp_alerts:
          - exp_labels: {severity: warning, namespace: billing, messagequeue: orders, service: orders-nodes, vhost: billing}
            exp_annotations: {summary: "The virtual host billing has reached max-stored-bytes and refuses new messages."}
          - exp_labels: {severity: warning, namespace: default, messagequeue: orders, service: orders-nodes, vhost: own}
            exp_annotations: {summary: "The virtual host own has reached max-stored-bytes and refuses new messages."}
      - {eval_time: 10m, alertname: BrokerHasNoPod}
      - eval_time: 15m
        alertname: BrokerHasNoPod
        exp_alerts:
          - exp_labels: {severity: critical, namespace: default, messagequeue: orders, service: orders-nodes}
            exp_annotations: {summary: "Prometheus finds no pod of the broker. `kubectl describe messagequeue` shows the reason."}
  - interval: 1m
    input_series:
      - {series: 'up{namespace="default", service="orders-nodes", instance="a"}', values: "1x15 stale"}
      - {series: 'warren_vhost_predeclared{namespace="default", service="orders-nodes", instance="a", vhost="billing"}', values: "1x15 stale"}
      - {series: 'warren_vhost_declarations_not_ready{namespace="default", service="orders-nodes", instance="a", vhost="billing"}', values: "1x20"}
      - {series: 'warren_vhost_last_dropped_copy_timestamp_seconds{namespace="default", service="orders-nodes", instance="a", vhost="billing"}', values: "0x11 700x3 stale"}
      - {series: 'rabbitmq_detailed_queue_messages_ready{namespace="default", service="orders-nodes", instance="a", vhost="billing", queue="jobs"}', values: "1x20"}
      - {series: 'rabbitmq_detailed_queue_consumers{namespace="default", service="orders-nodes", instance="a", vhost="billing", queue="jobs"}', values: "0x20"}
    alert_rule_test:
      - eval_time: 15m
        alertname: DeclarationsNotReady
        exp_alerts:
          - exp_labels: {severity: warning, namespace: billing, messagequeue: orders, service: orders-nodes, vhost: billing}
            exp_annotations:
              summary: "A Queue or QueueAccess in the namespace billing is not ready. `kubectl get wq,wqa -o wide` shows the reason."
      # The pod is gone by then.
      - eval_time: 18m
        alertname: SubscribedMessagesDropped
        exp_alerts:
          - exp_labels: {severity: critical, namespace: billing, messagequeue: orders, service: orders-nodes, vhost: billing}
            exp_annotations:
              summary: "The virtual host billing loses messages of its subscriptions at a limit. `kubectl warren doctor` shows the remedy."
      - eval_time: 15m
        alertname: QueueHasNoConsumers
        exp_alerts:
          - exp_labels: {severity: warning, namespace: billing, messagequeue: orders, service: orders-nodes, vhost: billing, queue: jobs}
            exp_annotations:
              summary: "The queue jobs in billing has messages and no consumers."
  # The leader changes in minute 6, which has no metrics of queues. The queue is purged in minute 13.
  - interval: 1m
    input_series:
      - {series: 'up{namespace="default", service="orders-nodes", instance="a", pod="a"}', values: "1x5 stale"}
      - {series: 'up{namespace="default", service="orders-nodes", instance="b", pod="b"}', values: "1x20"}
      - {series: 'rabbitmq_detailed_queue_messages{namespace="default", service="orders-nodes", instance="a", pod="a", vhost="own", queue="jobs.dead-letters"}', values: "1x5 stale"}
      - {series: 'rabbitmq_detailed_queue_messages{namespace="default", service="orders-nodes", instance="b", pod="b", vhost="own", queue="jobs.dead-letters"}', values: "_x7 1x5 0x5"}
      - {series: 'rabbitmq_detailed_queue_messages_ready{namespace="default", service="orders-nodes", instance="a", pod="a", vhost="own", queue="jobs.dead-letters"}', values: "1x5 stale"}
      - {series: 'rabbitmq_detailed_queue_messages_ready{namespace="default", service="orders-nodes", instance="b", pod="b", vhost="own", queue="jobs.dead-letters"}', values: "_x7 1x5 0x5"}
    alert_rule_test:
      - {eval_time: 9m, alertname: QueueHasDeadLetters}
      - eval_time: 10m
        alertname: QueueHasDeadLetters
        exp_alerts:
          - exp_labels: {severity: warning, namespace: default, messagequeue: orders, service: orders-nodes, vhost: own, queue: jobs.dead-letters}
            exp_annotations:
              summary: "The queue jobs.dead-letters in own has dead letters. `kubectl warren peek` shows them, and `replay` returns them."
      - {eval_time: 13m, alertname: QueueHasDeadLetters}
