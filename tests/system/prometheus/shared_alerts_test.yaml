# Tests the PrometheusRule that the operator generates for deploy/samples/messagequeue-all-fields.yaml.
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
            exp_annotations: {summary: "MessageQueue default/orders: Virtual host 'billing' has reached max-stored-bytes and rejects new messages. Consume or purge the backlog, or raise the limit."}
          - exp_labels: {severity: warning, namespace: default, messagequeue: orders, service: orders-nodes, vhost: own}
            exp_annotations: {summary: "MessageQueue default/orders: Virtual host 'own' has reached max-stored-bytes and rejects new messages. Consume or purge the backlog, or raise the limit."}
      - {eval_time: 10m, alertname: BrokerHasNoPod}
      - eval_time: 23m
        alertname: BrokerHasNoPod
        exp_alerts:
          - exp_labels: {severity: critical, namespace: default, messagequeue: orders, service: orders-nodes}
            exp_annotations: {summary: "MessageQueue default/orders: Prometheus has found no broker pod for 10 minutes. Run `kubectl describe messagequeue` to see why."}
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
              summary: "MessageQueue default/orders: A Queue or QueueAccess in namespace billing isn't ready. Run `kubectl get wq,wqa -o wide -n billing` to see why."
      # The pod is gone by then.
      - eval_time: 18m
        alertname: SubscribedMessagesDropped
        exp_alerts:
          - exp_labels: {severity: critical, namespace: billing, messagequeue: orders, service: orders-nodes, vhost: billing}
            exp_annotations:
              summary: "MessageQueue default/orders: Virtual host 'billing' is at a limit and is losing messages that it subscribes to. Run `kubectl warren doctor` to see which limit."
      - eval_time: 15m
        alertname: QueueHasNoConsumers
        exp_alerts:
          - exp_labels: {severity: warning, namespace: billing, messagequeue: orders, service: orders-nodes, vhost: billing, queue: jobs}
            exp_annotations:
              summary: "MessageQueue default/orders: Queue 'jobs' in virtual host 'billing' has had messages but no consumers for 10 minutes. Check that its workers are running and can connect."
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
              summary: "MessageQueue default/orders: Queue 'jobs.dead-letters' in virtual host 'own' contains dead letters. Inspect them with `kubectl warren peek`, and retry them with `kubectl warren replay`."
      - {eval_time: 13m, alertname: QueueHasDeadLetters}
  # Both pages of one pod are down. That is one alert, which names the pod rather than its address.
  - interval: 1m
    input_series:
      - {series: 'up{namespace="default", service="orders-nodes", job="warren-broker", instance="a", pod="orders-0"}', values: "0x5"}
      - {series: 'up{namespace="default", service="orders-nodes", job="warren-broker", instance="a", pod="orders-0", page="detailed"}', values: "0x5"}
    alert_rule_test:
      - eval_time: 2m
        alertname: BrokerDown
        exp_alerts:
          - exp_labels: {severity: critical, namespace: default, messagequeue: orders, service: orders-nodes, job: warren-broker, instance: a, pod: orders-0}
            exp_annotations: {summary: "MessageQueue default/orders: Prometheus can't scrape broker orders-0. Check that the broker is running, and read its logs."}
