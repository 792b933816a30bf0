# Migrates a running RabbitMQ into the MessageQueue `hello`. See docs/guides/migrate-from-rabbitmq.md.
apiVersion: warrenmq.dev/v1beta1
kind: Migration
metadata:
  name: from-rabbitmq
spec:
  messageQueue: {name: hello}
  source:
    secretRef: {name: old-rabbitmq}    # uri, username, password and, for a private CA, ca.crt
    # messageQueue: {name: shared}     # use this instead to move tenants from another MessageQueue
    amqpUri: amqp://old-rabbitmq:5672  # default: the port that the management API reports
  vhosts: [legacy]                     # default: all
  step: Plan                           # then Prepare, Cutover and Finish, or Abort
  accept: [message-ttl]                # names from status.risks
  maxPauseSeconds: 120                 # how long clients wait for the backlog
---
apiVersion: warrenmq.dev/v1beta1
kind: MessageQueue
metadata:
  name: hello
spec:
  tls:
    plainPort: true                    # port 5672, for applications without TLS
