# A replicated cluster of three brokers. If a broker or its node fails, no confirmed messages are lost and clients
# can reconnect within seconds.
apiVersion: warrenmq.dev/v1beta1
kind: MessageQueue
metadata:
  name: orders
spec:
  replicas: 3                  # 5 tolerates two simultaneous failures
  networkPolicy:               # optional: admits only these clients, plus traffic between the brokers
    clients: [{podSelector: {}}]
